//! Hands free keys to the requests that wait for any key of a prefix.
//!
//! The state machine serves a line only when a command asks it to. So on each node, one waiting request of
//! each prefix watches for a free key, and proposes that command for the whole line. When that request
//! ends, the next one takes over.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;

use replica::node::Handle;
use state::{Applied, Awaited, Command};

/// Pause before the next attempt, if the node could not take a command.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The pause after a search that has exceeded its budget, or could not read the database.
const COSTLY_PAUSE: Duration = Duration::from_secs(1);

/// Held by the request that serves a line.
type Turn = Arc<tokio::sync::Mutex<()>>;

/// The lines in which requests of this node wait, by prefix.
#[derive(Debug, Default)]
pub(crate) struct Lines(Mutex<HashMap<Bytes, Turn>>);

/// Removes a line from [`Lines`] when its last request ends.
struct Member<'a> {
    lines: &'a Lines,
    prefix: &'a Bytes,
}

impl Drop for Member<'_> {
    fn drop(&mut self) {
        let mut turns = self.lines.turns();
        if turns.get(self.prefix).is_some_and(|turn| Arc::strong_count(turn) == 1) {
            turns.remove(self.prefix);
        }
    }
}

impl Lines {
    fn turns(&self) -> MutexGuard<'_, HashMap<Bytes, Turn>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Serves the line of `prefix` whenever no other request does. This replica must have applied the
    /// caller's place, because an empty line needs no command.
    pub(crate) async fn serve(
        &self,
        node: &Handle,
        prefix: &Bytes,
        timeout: Duration,
    ) -> Infallible {
        let _member = Member { lines: self, prefix };
        let turn = Arc::clone(self.turns().entry(prefix.clone()).or_default());
        let _turn = turn.lock().await;
        loop {
            let new_key = node.next_write(Awaited::KeysBelow(prefix));
            let release = node.next_write(Awaited::LocksBelow(prefix));
            if let Err(pause) = serve_once(node, prefix, timeout).await {
                sleep(pause).await;
                continue;
            }
            tokio::select! {
                () = new_key => {}
                () = release => {}
            }
        }
    }
}

/// The error is the pause before the next attempt.
async fn serve_once(node: &Handle, prefix: &Bytes, timeout: Duration) -> Result<(), Duration> {
    if !node.stale_view().can_serve_line(prefix).map_err(|_| COSTLY_PAUSE)? {
        return Ok(());
    }
    match node.propose(Command::ServeLine { prefix: prefix.clone() }, timeout).await {
        Ok(Applied::LineServed) => Ok(()),
        Ok(_) => Err(COSTLY_PAUSE),
        Err(_) => Err(RETRY_PAUSE),
    }
}
