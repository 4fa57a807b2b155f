//! The response body of a value.
//!
//! While a snapshot is in use, the database cannot reuse its pages. So short values are copied, and
//! the client may read them as slowly as it likes. Long values are sent from the memory map, slice
//! by slice. If a client takes long, the body moves on to the newest snapshot from time to time. If
//! the value was replaced meanwhile, its rest is copied.

use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::response::Response;
use bytes::Bytes;
use hyper::body::{Frame, SizeHint};
use tokio::time::Instant;

use crate::request::counted_body::counted_response;
use service::ApiError;
use service::admission::ByteShare;
use state::{Record, View};

/// Values up to this length are copied.
pub const COPIED: usize = 64 << 10;
/// How much the connection gets at once. Each slice pins the snapshot until it is sent.
const SLICE: usize = 256 << 10;

/// How long a client may keep the database from reusing the pages of a snapshot.
const PIN_LIMIT: Duration = Duration::from_secs(10);

/// Finds the newest state, if the caller can still read it.
pub type Newest = Box<dyn Fn() -> Option<View> + Send>;

/// A response with a part of the value of `key`. `record` is its current record in `view`, or an
/// earlier one. Earlier values are copied, since only current ones can be pinned. Copies count in
/// `share`.
pub fn response(
    view: &View,
    key: &Bytes,
    record: &Record<'_>,
    part: Range<usize>,
    share: &mut ByteShare,
    newest: impl FnOnce() -> Newest,
) -> Result<Response, ApiError> {
    if part.len() > COPIED
        && let Some(held) = view.held(key)?
        && held.as_ptr() == record.value.as_ptr()
    {
        let body = MappedBody {
            rest: held.slice(part.clone()),
            part,
            key: key.clone(),
            revision: record.mod_revision,
            newest: newest(),
            share: share.take(),
            limit: PIN_LIMIT,
            move_at: Some(Instant::now() + PIN_LIMIT),
            is_slow: false,
        };
        return Ok(Response::new(Body::new(body)));
    }
    share.reserve(part.len() as u64)?;
    let copy = record.value.get(part).unwrap_or_default().to_vec();
    let response = Response::new(Body::from(copy));
    let is_counted = share.bytes() > ByteShare::SMALL as u64;
    Ok(if is_counted { counted_response(share.take(), response) } else { response })
}

/// Bytes of the memory map, which pin a snapshot.
struct MappedBody {
    rest: Bytes,
    /// Where in the value `rest` is.
    part: Range<usize>,
    key: Bytes,
    /// The revision that wrote the value.
    revision: u64,
    newest: Newest,
    share: ByteShare,
    limit: Duration,
    /// When the snapshot must be released. `None`: the rest is a copy.
    move_at: Option<Instant>,
    /// The client is so slow that slices are copied, so that they do not pin a snapshot.
    is_slow: bool,
}

impl MappedBody {
    fn release(&mut self) -> Result<(), ApiError> {
        self.is_slow = true;
        let is_same = |record: Record<'_>| record.mod_revision == self.revision;
        if let Some(view) = (self.newest)()
            && view.get(&self.key)?.is_some_and(is_same)
            && let Some(held) = view.held(&self.key)?
        {
            self.rest = held.slice(self.part.clone());
            self.move_at = Some(Instant::now() + self.limit);
            return Ok(());
        }
        self.share.skip_queue();
        self.share.reserve(self.rest.len() as u64)?;
        self.rest = Bytes::copy_from_slice(&self.rest);
        self.move_at = None;
        Ok(())
    }
}

impl HttpBody for MappedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if self.rest.is_empty() {
            return Poll::Ready(None);
        }
        if self.move_at.is_some_and(|move_at| Instant::now() >= move_at)
            && let Err(error) = self.release()
        {
            self.rest = Bytes::new();
            let why = std::io::Error::other(format!("the rest of a value: {error:?}"));
            return Poll::Ready(Some(Err(axum::Error::new(why))));
        }
        let len = self.rest.len().min(SLICE);
        let slice = self.rest.split_to(len);
        self.part.start += len;
        let is_pinned = self.move_at.is_some();
        let slice = if self.is_slow && is_pinned { Bytes::copy_from_slice(&slice) } else { slice };
        Poll::Ready(Some(Ok(Frame::data(slice))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.rest.len() as u64)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use http_body_util::BodyExt;

    use super::*;
    use service::admission::ByteBudget;
    use store::{Db, Snapshot, Tree};
    use testing::empty_db;

    const KEY: Bytes = Bytes::from_static(b"k");

    fn share() -> ByteShare {
        ByteBudget::new("test", 1 << 30).test_share()
    }

    fn body(view: &View, record: &Record<'_>, part: Range<usize>) -> Body {
        let newest = || -> Newest { Box::new(|| panic!("it does not take long")) };
        response(view, &KEY, record, part, &mut share(), newest).expect("intact").into_body()
    }

    /// The whole value from `view`. The body moves on after each `limit`.
    fn mapped(view: &View, limit: Duration, newest: Newest) -> MappedBody {
        let rest = view.held(&KEY).expect("intact").expect("long");
        MappedBody {
            part: 0..rest.len(),
            rest,
            key: KEY,
            revision: 1,
            newest,
            share: share(),
            limit,
            move_at: Some(Instant::now() + limit),
            is_slow: false,
        }
    }

    fn record(value: &[u8]) -> Record<'_> {
        Record {
            create_revision: 1,
            mod_revision: 1,
            nth: 0,
            version: 1,
            lease: 0,
            expiry_ms: 0,
            wall_ms: 0,
            content_type: "text/plain",
            value,
        }
    }

    /// A database with one record, and the only handle to its snapshot besides the database's own.
    fn stored(value: &[u8]) -> (Db, Arc<Snapshot>) {
        let mut db = empty_db();
        let mut bytes = Vec::new();
        record(value).encode(&mut bytes);
        let mut txn = db.begin();
        txn.put(Tree::Kv, &KEY, &bytes).expect("room");
        let snapshot = txn.commit().expect("a whole batch");
        (db, snapshot)
    }

    #[tokio::test]
    async fn a_part_of_a_long_value_is_sent_from_the_map_too() {
        let value = pattern(3 * COPIED);
        let (_db, snapshot) = stored(&value);
        let view = View::new(snapshot);
        let record = view.get(&KEY).expect("intact").expect("there");
        let at = |offset: usize| record.value.as_ptr().wrapping_add(offset);
        for (part, is_held) in [(3..2 * COPIED, true), (3..COPIED, false)] {
            let mut body = body(&view, &record, part.clone());
            let frame = body.frame().await.expect("not the end").expect("no error");
            let slice = frame.into_data().expect("no trailers");
            assert_eq!(slice.as_ptr() == at(3), is_held, "{part:?}");
            assert_eq!(slice, value[part]);
            assert!(body.frame().await.is_none());
        }
        // An earlier value is not the one in the map.
        let before = pattern(4 * COPIED);
        let was = Record { value: &before, ..record };
        let body = body(&view, &was, 1..4 * COPIED);
        let whole = body.collect().await.expect("no error").to_bytes();
        assert_eq!(whole, before[1..]);
    }

    fn pattern(len: usize) -> Vec<u8> {
        (0..len).map(|at| at.to_le_bytes()[at % 3]).collect()
    }

    async fn next(body: &mut MappedBody) -> Bytes {
        let frame = body.frame().await.expect("not the end").expect("no error");
        frame.into_data().expect("no trailers")
    }

    #[tokio::test]
    async fn a_long_value_comes_in_slices_of_the_map() {
        let value = pattern(3 * SLICE + 5);
        let (_db, snapshot) = stored(&value);
        let unpinned = Arc::strong_count(&snapshot);
        let view = View::new(snapshot.clone());
        let start = view.get(&KEY).expect("intact").expect("there").value.as_ptr();
        let never = Box::new(|| panic!("it does not take long"));
        let mut body = mapped(&view, PIN_LIMIT, never);
        drop(view);
        assert_eq!(Arc::strong_count(&snapshot), unpinned + 1, "the body holds it");
        let mut seen = Vec::new();
        let mut slices = Vec::new();
        while !body.is_end_stream() {
            let left = (value.len() - seen.len()) as u64;
            assert_eq!(body.size_hint().exact(), Some(left));
            let slice = next(&mut body).await;
            assert_eq!(slice.as_ptr(), start.wrapping_add(seen.len()), "not a copy");
            assert!(slice.len() <= SLICE);
            seen.extend_from_slice(&slice);
            slices.push(slice);
        }
        assert!(body.frame().await.is_none());
        assert!(seen == value, "the bytes that were stored");
        drop(body);
        assert_eq!(Arc::strong_count(&snapshot), unpinned + 1, "slices hold it");
        drop(slices);
        assert_eq!(Arc::strong_count(&snapshot), unpinned);
    }

    #[tokio::test]
    async fn after_the_limit_another_snapshot_serves_and_the_old_one_is_free() {
        let value = pattern(2 * SLICE + 5);
        let (_db, snapshot) = stored(&value);
        let unpinned = Arc::strong_count(&snapshot);
        let (_other_db, other) = stored(&value);
        let newest = other.clone();
        let newest = Box::new(move || Some(View::new(newest.clone())));
        let mut body = mapped(&View::new(snapshot.clone()), Duration::ZERO, newest);
        assert_eq!(Arc::strong_count(&snapshot), unpinned + 1);
        let (pinned, first) = (Arc::strong_count(&other), next(&mut body).await);
        assert_eq!(Arc::strong_count(&snapshot), unpinned, "the body moved on");
        assert_eq!(Arc::strong_count(&other), pinned + 1);
        let rest = body.collect().await.expect("no error").to_bytes();
        assert_eq!(Arc::strong_count(&other), pinned - 1, "slices for slow clients are copies");
        assert!([first, rest].concat() == value, "the bytes that were stored");
    }

    #[tokio::test]
    async fn the_rest_of_a_value_that_was_replaced_is_a_copy() {
        let value = pattern(2 * SLICE + 5);
        let (mut db, snapshot) = stored(&value);
        let unpinned = Arc::strong_count(&snapshot);
        let mut txn = db.begin();
        txn.delete(Tree::Kv, &KEY).expect("intact");
        let newest = txn.commit().expect("a whole batch");
        let newest = Box::new(move || Some(View::new(newest.clone())));
        let mut body = mapped(&View::new(snapshot.clone()), Duration::ZERO, newest);
        let first = next(&mut body).await;
        // The database has let go of this snapshot too.
        assert!(Arc::strong_count(&snapshot) < unpinned + 1, "let go, though the body lives");
        let rest = body.collect().await.expect("no error").to_bytes();
        assert!([first, rest].concat() == value, "the bytes that were stored");
    }

    #[tokio::test]
    async fn a_value_up_to_the_bound_is_copied() {
        for (len, holds) in [(0, 0), (100, 0), (COPIED, 0), (COPIED + 1, 1)] {
            let value = pattern(len);
            let (_db, snapshot) = stored(&value);
            let unpinned = Arc::strong_count(&snapshot);
            let view = View::new(snapshot.clone());
            let kept = view.get(&KEY).expect("intact").expect("there");
            let body = body(&view, &kept, 0..value.len());
            drop(view);
            assert_eq!(Arc::strong_count(&snapshot), unpinned + holds, "{len} bytes");
            assert_eq!(body.size_hint().exact(), Some(len as u64));
            let sent = body.collect().await.expect("no error").to_bytes();
            assert!(sent == value, "{len} bytes come back");
        }
    }
}
