//! Reads every key, for `Snapshot` and `HashKV`.
//!
//! That takes minutes in a large store, so only the client's deadline ends it. A view would keep all
//! later pages in memory for so long, so each piece takes a new view of a frozen state.

use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::call::Call;
use super::error::Result;
use service::admission::SLICE;
use service::reads::{Reader, long_read, while_wanted};
use service::{ApiError, backups};
use state::{ChangedKeys, Item, Range, View};
use store::Frozen;

/// Stands for no deadline.
const TIMEOUT_MAX: Duration = Duration::from_hours(365 * 24);

/// A state of this member that stays readable.
#[derive(Clone)]
pub(super) struct FrozenState {
    frozen: Arc<Frozen>,
    /// The client's deadline.
    pub(super) until: Instant,
}

impl FrozenState {
    /// It is at least as new as [`Call::own_view`].
    pub(super) async fn new(call: &Call, reader: &Reader) -> Result<Self> {
        let until = Instant::now() + call.client_timeout.min(TIMEOUT_MAX);
        drop(call.own_view(reader).await?);
        Ok(Self { frozen: Arc::new(backups::freeze(call, reader).await?), until })
    }

    /// Drop it soon.
    pub(super) fn view(&self) -> View {
        View::new(Arc::new(self.frozen.snapshot()))
    }

    /// A scan of the keys as they were after `revision`.
    pub(super) fn scan(&self, revision: u64) -> FullScan {
        FullScan {
            state: self.clone(),
            revision,
            rest: Range::prefix(b""),
            changed: ChangedKeys::default(),
        }
    }

    /// Drops `work` at the client's deadline, or when the client has gone.
    pub(super) async fn while_wanted<T>(
        &self,
        call: &Call,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        while_wanted(call, self.until, async { Ok::<_, ApiError>(work.await) }).await?
    }
}

/// The keys that are not read yet.
pub(super) struct FullScan {
    state: FrozenState,
    revision: u64,
    rest: Range,
    changed: ChangedKeys,
}

impl FullScan {
    /// Adds the next keys to `sum`, for one time slice or until `add` returns `false`. Returns the
    /// rest of the scan, if there may be any.
    pub(super) async fn piece<T: Send + 'static>(
        mut self,
        call: &Call,
        reader: &Reader,
        mut sum: T,
        add: fn(&mut T, &Item<'_>) -> bool,
    ) -> Result<(T, Option<Self>)> {
        reader.check(call)?;
        let until = self.state.until;
        let read = move || {
            let (start, mut last) = (Instant::now(), None);
            self.state.view().scan_at(&self.rest, self.revision, &mut self.changed, |item| {
                let continues = add(&mut sum, &item) && start.elapsed() < SLICE;
                last = (!continues).then(|| item.key.to_vec());
                continues
            })?;
            let Some(last) = last else { return Ok((sum, None)) };
            self.rest.start = Bound::Excluded(last);
            Ok((sum, Some(self)))
        };
        Ok(long_read(call, until, read).await?)
    }
}
