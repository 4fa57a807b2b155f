//! Background release of leases and locks whose owner was dropped.

use tokio::runtime::Handle;
use tokio::sync::watch;

use super::transport::Client;

/// The names of the releases in progress.
#[derive(Debug, Default)]
pub(super) struct Releases(watch::Sender<Vec<String>>);

/// Marks a release as in progress until it is dropped.
#[derive(Debug)]
pub(super) struct Release {
    client: Client,
    name: String,
}

impl Drop for Release {
    fn drop(&mut self) {
        self.client.releases().0.send_modify(|all| {
            if let Some(at) = all.iter().position(|name| *name == self.name) {
                all.swap_remove(at);
            }
        });
    }
}

impl Client {
    /// Waits for the background cleanup of dropped sessions, lock guards and cancelled lock
    /// requests. If the program exits without calling this, they may stay held until their leases
    /// expire.
    pub async fn released(&self) {
        self.until(Vec::is_empty).await;
    }

    /// Waits until `name` has been released.
    pub(super) async fn released_one(&self, name: &String) {
        self.until(|all| !all.contains(name)).await;
    }

    async fn until(&self, done: impl FnMut(&Vec<String>) -> bool) {
        // Cannot fail, because this client owns the sender.
        let _ = self.releases().0.subscribe().wait_for(done).await;
    }

    pub(super) fn release(&self, name: String) -> Release {
        self.releases().0.send_modify(|all| all.push(name.clone()));
        Release { client: self.clone(), name }
    }

    /// Runs `work` in the background, if there is a runtime to do it.
    pub(super) fn give_back(&self, name: String, work: impl Future<Output = ()> + Send + 'static) {
        if let Ok(runtime) = Handle::try_current() {
            let release = self.release(name);
            runtime.spawn(async move {
                work.await;
                drop(release);
            });
        }
    }
}
