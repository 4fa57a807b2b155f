//! Tells the core when the node's paths no longer lead to its open files.

use std::time::Duration;

use super::Handle;
use crate::node::runtime::task::Task;
use crate::tasks;
use engine::{Alarm, Event};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl Handle {
    /// Whether the data files were deleted, replaced or hidden by a mount. It examines the paths, so
    /// it may block.
    #[must_use]
    pub fn has_displaced_files(&self) -> bool {
        self.shared.disk.displaced().is_some()
    }

    /// Runs until the node stops.
    pub(crate) async fn monitor_paths(self) {
        loop {
            tokio::select! {
                () = tokio::time::sleep(CHECK_INTERVAL) => {}
                () = self.stopped() => return,
            }
            let disk = self.shared.disk.clone();
            let Ok(path) = tasks::spawn_blocking(move || disk.displaced()).await else { return };
            // An idle node is woken only for a change.
            if path.is_some() != self.status().alarms.contains(&Alarm::FilesDisplaced) {
                drop(self.shared.inbox.send(Task::Event(Event::Displaced(path))).await);
            }
        }
    }
}
