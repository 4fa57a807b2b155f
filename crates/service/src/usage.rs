//! Measures the space that each folder takes, in one pass over the keys and in bounded memory.

use std::cmp::Reverse;

use bytes::Bytes;
use memchr::memmem::Finder;
use tokio::time::Instant;

use super::admission::{self, ByteShare};
use super::context::RequestContext;
use super::error::ApiError;
use super::reads::{ReadOptions, Reader};
use api::encoding::encode_key;
use api::usage::{FolderUsage, UsageReport};
use credentials::auth::{Permission, Verb};
use replica::node::wall_ms;
use state::{KeyRange, Usage};

/// Measures the keys with `prefix` that the caller may read, and the `limit` largest folders. The
/// share counts their names.
pub async fn measure(
    context: &RequestContext,
    options: ReadOptions,
    prefix: &[u8],
    delimiter: &[u8],
    limit: usize,
) -> Result<(UsageReport, ByteShare), ApiError> {
    let until = Instant::now() + options.timeout;
    let ranges = readable(context, KeyRange::prefix(prefix));
    let permission = |range: &KeyRange| Permission::new(Verb::Read, range.clone());
    let reader = Reader::authorize(context, ranges.iter().map(permission).collect::<Vec<_>>())?;
    let view = reader.view(context, options).await?;
    let (prefix_len, delimiter) = (prefix.len(), Finder::new(delimiter).into_owned());
    let share = admission::share(context);
    let scan = reader.charged_read(context, view, share, until, move |view, share, slice| {
        let mut tally = Tally {
            prefix_len,
            delimiter: delimiter.clone(),
            limit,
            total: Usage::NONE,
            folders: Vec::new(),
            name_bytes: 0,
            more: false,
        };
        for range in &ranges {
            let mut goes_on = Ok(true);
            view.scan_usage(range, |key, usage| {
                tally.add(key, usage);
                goes_on = share.reserve_total(tally.name_bytes as u64).map(|()| slice.proceed());
                matches!(goes_on, Ok(true))
            })?;
            if !goes_on? {
                return Err(ApiError::OutOfTime);
            }
        }
        tally.keep_largest();
        Ok((tally, view.revision(), share.take()))
    });
    let (Tally { total: Usage { bytes, keys }, folders, more, .. }, revision, share) = scan.await?;
    let folders = folders.into_iter().map(|(name, Usage { bytes, keys })| {
        let (prefix, prefix_b64) = encode_key(&name);
        FolderUsage { prefix, prefix_b64, bytes, keys }
    });
    Ok((UsageReport { revision, bytes, keys, folders: folders.collect(), more }, share))
}

/// The readable parts of `wanted`, disjoint and in order. If there are none, `wanted` itself, so
/// that authorization rejects it.
fn readable(context: &RequestContext, wanted: KeyRange) -> Vec<KeyRange> {
    let mut rights = context.access.current().granted(&context.origin.caller, wall_ms());
    rights.retain(|right| right.verbs.contains(&Verb::Read));
    rights.sort_by_key(|right| right.range.start.clone());
    let (mut parts, mut rest) = (Vec::new(), wanted.clone());
    for right in rights {
        let part = right.range.common(&rest);
        if !part.is_empty() {
            parts.push(part.clone());
            let Some(end) = part.end else { break };
            rest.start = end;
        }
    }
    if parts.is_empty() { vec![wanted] } else { parts }
}

struct Tally {
    prefix_len: usize,
    delimiter: Finder<'static>,
    limit: usize,
    total: Usage,
    /// Keys arrive in order, so only the last folder can still grow.
    folders: Vec<(Bytes, Usage)>,
    name_bytes: usize,
    more: bool,
}

impl Tally {
    fn add(&mut self, key: &[u8], usage: Usage) {
        self.total = self.total + usage;
        if let Some((_, sum)) = self.folders.last_mut().filter(|(name, _)| key.starts_with(name)) {
            *sum = *sum + usage;
        } else if let Some(at) = self.delimiter.find(&key[self.prefix_len..]) {
            if self.folders.len() >= 2 * self.limit {
                self.keep_largest();
            }
            let name = &key[..self.prefix_len + at + self.delimiter.needle().len()];
            self.name_bytes += name.len();
            self.folders.push((Bytes::copy_from_slice(name), usage));
        }
    }

    fn keep_largest(&mut self) {
        self.more |= self.folders.len() > self.limit;
        self.folders.sort_by_key(|(_, usage)| Reverse(usage.bytes));
        self.folders.truncate(self.limit);
        self.name_bytes = self.folders.iter().map(|(name, _)| name.len()).sum();
    }
}
