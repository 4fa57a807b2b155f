//! What a listing contains: its keys, order and revision, and the cursors that continue it.
//!
//! The first page decides the revision, and its cursor names it. Later pages show the range at that
//! revision, as long as the history knows it. A cursor also says where the listing stops, so that a
//! request which omits the range does not run on into other keys.

use std::ops::Bound;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::search::Search;
use crate::routes::moment::{self, Moment};
use mmapd_http::request::list_cursor::{Extent, ListCursor, Resume};
use mmapd_http::request::parameters::{Reading, parameters};
use mmapd_http::request::schemas;
use replica::node::Consistency;
use service::admission::SLICE;
use service::reads::{ReadOptions, Reader, check_kept};
use service::{ApiError, RequestContext};
use state::{ChangedKeys, Item, KeyRange, Range, View};
use store::StoreError;

parameters! {
    ListParameters {
        /// only keys with this prefix
        #[param(value_type = Option<String>)]
        prefix: Option<Bytes>,
        /// the first key of the range; not together with `prefix`
        #[param(value_type = Option<String>)]
        start: Option<Bytes>,
        /// the end of the range, which is not part of it; not together with `prefix`
        #[param(value_type = Option<String>)]
        end: Option<Bytes>,
        /// group the keys by their part from the prefix to this text; ascending order only
        #[param(value_type = Option<String>)]
        delimiter: Option<Bytes>,
        /// the size of a page; at most `limits.list_items`, which is also the default; with
        /// `application/x-ndjson` the number of items, without a default
        #[param(minimum = 1)]
        limit: Option<u64>,
        /// `asc` (default) or `desc`
        #[param(inline, value_type = Option<schemas::OrderText>)]
        order: Option<String>,
        /// leave out the values
        keys_only: Option<bool>,
        /// return only the number of keys in the range
        count_only: Option<bool>,
        /// `next` of the previous page; the other parameters must be the same, but `prefix`, `start`
        /// and `end` may be omitted
        cursor: Option<String>,
        /// list the range as of this revision; takes time in proportion to the number of later changes
        revision: Option<u64>,
        /// list the range as of this time: RFC 3339, Unix seconds, or an age such as `10m`
        #[param(value_type = Option<String>)]
        at: Option<Moment>,
        /// add `groups` to a page: the number of keys in each group of `delimiter`
        counts: Option<bool>,
        /// only keys that have this text, in upper or lower case; a page may be empty and still have `next`
        #[param(value_type = Option<String>)]
        contains: Option<Bytes>,
        /// look for `contains` in the values too
        in_values: Option<bool>,
    }
}

/// Memory for caching the keys that changed since a listing's revision, between two slices. With
/// less, the history is read more often.
pub(crate) const CHANGED_BYTES: usize = 512 << 10;
/// How long the node searches for one page. Other long reads wait meanwhile.
const SEARCH_TIME: Duration = Duration::from_millis(250);

/// A parsed request for a listing.
#[derive(Clone, Debug)]
pub(crate) struct Listing {
    /// The whole range, including what earlier pages showed.
    pub(crate) range: KeyRange,
    /// The part of it that is left.
    remaining: Range,
    prefix: Vec<u8>,
    delimiter: Option<Vec<u8>>,
    /// The most items. `None`: the client gave no limit.
    pub(crate) limit: Option<u64>,
    pub(crate) keys_only: bool,
    pub(crate) count_only: bool,
    pub(crate) counts_groups: bool,
    pub(crate) search: Option<Search>,
    /// The revision that the client asked for.
    revision: Option<u64>,
    at: Option<Moment>,
    /// The revision of the first page, from the cursor.
    pinned: Option<u64>,
}

/// An entry of a listing.
pub(crate) enum ListEntry<'a> {
    Item(Item<'a>),
    /// A group of keys with this prefix, which ends with the delimiter.
    Group(&'a [u8]),
}

impl Listing {
    /// Whether the request names no revision, time or cursor.
    pub(crate) fn is_of_present(&self) -> bool {
        self.pinned.or(self.revision).is_none() && self.at.is_none()
    }

    pub(crate) fn read(mut given: ListParameters) -> Result<Self, ApiError> {
        let reverse = given.order.as_deref() == Some("desc");
        let cursor = given.cursor.as_deref().map(|cursor| ListCursor::decode(cursor, reverse));
        if let Some(Some(cursor)) = &cursor {
            complete_range(&mut given, cursor, reverse);
        }
        let mut range = range(&given)?;
        let whole = key_range(&range);
        let ListParameters { prefix, delimiter, limit, revision, at, .. } = given;
        moment::exclude(at, "revision", revision)?;
        let (prefix, delimiter) = (prefix.unwrap_or_default().into(), delimiter.map(Vec::from));
        if delimiter.as_ref().is_some_and(Vec::is_empty) {
            return Err(ApiError::BadRequest("delimiter must not be empty".into()));
        }
        if delimiter.is_some() && range.reverse {
            return Err(ApiError::Unprocessable("delimiter requires ascending order".into()));
        }
        if limit == Some(0) {
            return Err(ApiError::BadRequest(
                "query parameter \"limit\" must be at least 1".into(),
            ));
        }
        let mut pinned = None;
        if let Some(cursor) = cursor {
            let cursor =
                cursor.ok_or_else(|| ApiError::BadRequest("this cursor is invalid".into()))?;
            let bound = cursor.resume.bound();
            let same = revision.is_none_or(|revision| revision == cursor.revision);
            if !same || !is_within(&range, &bound) {
                return Err(ApiError::BadRequest("this cursor belongs to another listing".into()));
            }
            pinned = Some(cursor.revision);
            resume_at(&mut range, bound);
        }
        let (keys_only, count_only) =
            (given.keys_only == Some(true), given.count_only == Some(true));
        let counts_groups = given.counts == Some(true);
        let text = given.contains.filter(|text| !text.is_empty());
        let search = text.map(|text| Search::new(&text, given.in_values == Some(true)));
        if counts_groups && search.is_some() {
            return Err(ApiError::Unprocessable("counts cannot be combined with contains".into()));
        }
        Ok(Self {
            range: whole,
            remaining: range,
            prefix,
            delimiter,
            limit,
            keys_only,
            count_only,
            counts_groups,
            search,
            revision,
            at,
            pinned,
        })
    }

    /// Calls `take` with each entry as of `revision` until it returns false or the time is over,
    /// but looks at one key at least. Returns where to continue in that case. All walks of a listing
    /// share `changed`.
    pub(crate) fn walk(
        &self,
        view: &View,
        revision: u64,
        changed: &mut ChangedKeys,
        mut until: Instant,
        mut take: impl FnMut(ListEntry<'_>) -> bool,
    ) -> Result<Option<Resume>, StoreError> {
        let mut last = Resume { key: Vec::new(), group: false };
        let (mut more, mut range) = (false, self.remaining.clone());
        let mut buffer = Vec::new();
        loop {
            let mut is_in_group = false;
            view.scan_at(&range, revision, changed, |item| {
                let (key, group) = (item.key, self.group_of(item.key));
                // The time begins with the first key, because the history may be read before it.
                if last.key.is_empty() && self.search.is_some() {
                    until = until.min(Instant::now() + SEARCH_TIME);
                }
                if !last.key.is_empty() && Instant::now() >= until {
                    more = true;
                    return false;
                }
                if last.group && group == Some(&last.key) {
                    // A new scan from the end of the group costs less than reading its keys.
                    is_in_group = true;
                    return false;
                }
                let is_wanted = self.search.as_ref().is_none_or(|it| it.finds(&item, &mut buffer));
                let group = group.filter(|_| is_wanted);
                if is_wanted && !take(group.map_or(ListEntry::Item(item), ListEntry::Group)) {
                    more = true;
                    return false;
                }
                last.group = group.is_some();
                last.key.clear();
                last.key.extend_from_slice(group.unwrap_or(key));
                true
            })?;
            if !is_in_group {
                return Ok(more.then_some(last));
            }
            resume_at(&mut range, last.bound());
        }
    }

    /// Counts keys as of `revision` for one [`SLICE`]. Returns their number, and whether these were
    /// all that were left. All slices share `changed`.
    pub(crate) fn count(
        &mut self,
        view: &View,
        revision: u64,
        changed: &mut ChangedKeys,
    ) -> Result<(u64, bool), StoreError> {
        let Some(search) = &self.search else {
            return Ok((view.counts_at(&[self.remaining.keys()], revision)?[0], true));
        };
        let (mut count, mut last, mut buffer) = (0, None, Vec::new());
        // The slice begins with the first key, so that each call gets further.
        let mut until = None;
        view.scan_at(&self.remaining, revision, changed, |item| {
            count += u64::from(search.finds(&item, &mut buffer));
            let now = Instant::now();
            let is_over = now >= *until.get_or_insert(now + SLICE);
            last = is_over.then(|| item.key.to_vec());
            !is_over
        })?;
        let is_complete = last.is_none();
        if let Some(key) = last {
            resume_at(&mut self.remaining, Bound::Excluded(key));
        }
        Ok((count, is_complete))
    }

    pub(crate) fn resume_at(&mut self, resume: &Resume) {
        resume_at(&mut self.remaining, resume.bound());
    }

    /// The cursor that continues at `resume`.
    pub(crate) fn cursor(&self, resume: Resume, view: &View, revision: u64) -> String {
        let KeyRange { start, end } = &self.range;
        let last = if self.remaining.reverse { Some(start) } else { end.as_ref() };
        let extent = if let Ok(len @ 1..) = u16::try_from(self.prefix.len())
            && resume.key.starts_with(&self.prefix)
        {
            Extent::Prefix(len)
        } else if let Some(last) = last
            && !last.is_empty()
            && view.rules() >= state::rules::RANGE_CURSORS
        {
            Extent::Bound(last.to_vec())
        } else {
            Extent::Open
        };
        ListCursor { resume, revision, extent }.encode(self.remaining.reverse)
    }

    /// The part of a key up to and including the first delimiter after the prefix.
    fn group_of<'a>(&self, key: &'a [u8]) -> Option<&'a [u8]> {
        let delimiter = self.delimiter.as_ref()?;
        let rest = key.get(self.prefix.len()..)?;
        let at = rest.windows(delimiter.len()).position(|part| part == delimiter)?;
        key.get(..self.prefix.len() + at + delimiter.len())
    }
}

/// Takes the parts of the range that the request omits from its cursor.
fn complete_range(given: &mut ListParameters, cursor: &ListCursor, reverse: bool) {
    let ListParameters { prefix: prefix @ None, start, end, .. } = given else { return };
    let key = &cursor.resume.key;
    match &cursor.extent {
        Extent::Prefix(len) if start.is_none() && end.is_none() => {
            *prefix = Some(Bytes::copy_from_slice(&key[..usize::from(*len)]));
        }
        Extent::Bound(bound) => {
            let (first, last) = if reverse { (end, start) } else { (start, end) };
            // The caller may have no permission for the keys before its range.
            first.get_or_insert_with(|| Bytes::copy_from_slice(key));
            last.get_or_insert_with(|| Bytes::copy_from_slice(bound));
        }
        Extent::Prefix(_) | Extent::Open => {}
    }
}

/// Parses `prefix`, `start`, `end` and `order`.
fn range(given: &ListParameters) -> Result<Range, ApiError> {
    let (prefix, start, end) =
        (given.prefix.as_deref().unwrap_or_default(), &given.start, &given.end);
    if !prefix.is_empty() && (start.is_some() || end.is_some()) {
        return Err(ApiError::BadRequest("prefix cannot be combined with start or end".into()));
    }
    let mut range = Range::prefix(prefix);
    if let Some(start) = start {
        range.start = Bound::Included(start.to_vec());
    }
    if let Some(end) = end {
        range.end = Bound::Excluded(end.to_vec());
    }
    range.reverse = match given.order.as_deref() {
        None | Some("asc") => false,
        Some("desc") => true,
        Some(other) => {
            return Err(ApiError::BadRequest(format!(
                "query parameter \"order\" must be asc or desc, not {other:?}"
            )));
        }
    };
    Ok(range)
}

fn key_range(range: &Range) -> KeyRange {
    let key = |bound: &Bound<Vec<u8>>| match bound {
        Bound::Included(key) | Bound::Excluded(key) => Some(key.clone().into()),
        Bound::Unbounded => None,
    };
    KeyRange { start: key(&range.start).unwrap_or_default(), end: key(&range.end) }
}

fn resume_at(range: &mut Range, bound: Bound<Vec<u8>>) {
    if range.reverse {
        range.end = bound;
    } else {
        range.start = bound;
    }
}

/// Whether `bound` lies within `range`, so that a cursor with it can belong to the listing.
fn is_within(range: &Range, bound: &Bound<Vec<u8>>) -> bool {
    let key = |bound: &Bound<Vec<u8>>| match bound {
        Bound::Included(key) | Bound::Excluded(key) => Some(key.clone()),
        Bound::Unbounded => None,
    };
    let at = key(bound);
    if range.reverse {
        key(&range.end).is_none_or(|end| at <= Some(end))
    } else {
        key(&range.start).is_none_or(|start| at >= Some(start))
    }
}

/// The view to list from, and the revision to show.
pub(crate) async fn list_view(
    context: &RequestContext,
    reader: &Reader,
    reading: &Reading,
    listing: &Listing,
) -> Result<(View, u64), ApiError> {
    let wanted = match (listing.pinned, listing.at) {
        (None, Some(at)) => Some(Box::pin(at.resolve(context, reader, reading)).await?),
        (pinned, _) => pinned.or(listing.revision),
    };
    let options = reading.options(context)?;
    let mut view = reader.view(context, options).await?;
    let newest = view.revision();
    let Some(revision) = wanted else { return Ok((view, newest)) };
    if listing.pinned.is_some() && revision > newest {
        // The previous page may come from a replica that is ahead of this one. But a
        // linearizable read sees every revision there is, so a newer one belongs to another
        // store.
        if reading.consistency != Some(Consistency::Stale) {
            return Err(ApiError::BadRequest("this cursor belongs to another store".into()));
        }
        view =
            reader.view(context, ReadOptions { min_revision: Some(revision), ..options }).await?;
    }
    check_kept(&view, revision)?;
    context.origin.viewed.set(revision);
    Ok((view, revision))
}
