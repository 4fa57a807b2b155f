//! Fetches the readable keys of a peer's quarantined database, for a salvage.
//!
//! The request names a tree and a range of keys. The response is a stream of items:
//!
//! | bytes | field | meaning |
//! |---|---|---|
//! | 1 | kind | 0: the end, 1: a key and its value, 2: a gap, from the first key to below the second |
//! | 4 | length | of the first part |
//! | 4 | length | of the second part; 2^32 - 1: a gap without an upper bound |
//! | | parts | |

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::time::timeout;

use super::forward::addressed;
use super::{Dialer, Peers};
use raft::types::NodeId;
use store::db::salvage::{Found, KeySource, Take};
use store::db::{KEY_MAX, VALUE_MAX};
use store::{StoreError, Tree};
use wire::Address;

/// Idle timeout. It is long because the peer may be reading bad sectors.
const SILENCE_MAX: Duration = Duration::from_secs(30);
const UNBOUNDED: u32 = u32::MAX;
const HEAD: usize = 9;

/// A range of keys that a peer asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wanted {
    pub tree: Tree,
    /// The first key.
    pub low: Bytes,
    /// The exclusive upper bound, if any.
    pub high: Option<Bytes>,
}

impl Wanted {
    fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u8(self.tree as u8);
        out.put_u8(u8::from(self.high.is_some()));
        out.put_u32_le(length(&self.low));
        out.extend_from_slice(&self.low);
        out.extend_from_slice(self.high.as_deref().unwrap_or_default());
        out.freeze()
    }

    /// Decodes a request; `None`: it is malformed.
    #[must_use]
    pub fn decode(mut bytes: Bytes) -> Option<Self> {
        let (tree, has_high) = (bytes.try_get_u8().ok()?, bytes.try_get_u8().ok()?);
        let tree = *Tree::ALL.get(usize::from(tree))?;
        let len = usize::try_from(bytes.try_get_u32_le().ok()?).ok()?;
        let low = (len <= bytes.len()).then(|| bytes.split_to(len))?;
        let high = match has_high {
            0 if bytes.is_empty() => None,
            1 => Some(bytes),
            _ => return None,
        };
        Some(Self { tree, low, high })
    }
}

fn length(bytes: &[u8]) -> u32 {
    u32::try_from(bytes.len()).expect("keys and values are shorter")
}

/// Appends one response item, or the end marker for `None`.
pub fn encode_found(found: Option<Found<'_>>, out: &mut BytesMut) {
    let (kind, first, second) = match found {
        None => (0, &b""[..], Some(&b""[..])),
        Some(Found::Pair(key, value)) => (1, key, Some(value)),
        Some(Found::Gap(low, high)) => (2, low, high),
    };
    out.put_u8(kind);
    out.put_u32_le(length(first));
    out.put_u32_le(second.map_or(UNBOUNDED, length));
    out.extend_from_slice(first);
    out.extend_from_slice(second.unwrap_or_default());
}

/// Why parsing of a response stopped.
enum Item {
    Incomplete,
    End,
    Malformed,
}

/// Passes on all complete items at the start of `buffer`.
fn take_items(buffer: &mut BytesMut, take: Take<'_>) -> Result<Item, StoreError> {
    while let Some(mut head) = buffer.get(..HEAD) {
        let (kind, first, second) = (head.get_u8(), head.get_u32_le(), head.get_u32_le());
        let is_bounded = second != UNBOUNDED;
        let first = usize::try_from(first).unwrap_or(usize::MAX);
        let second = if is_bounded { usize::try_from(second).unwrap_or(usize::MAX) } else { 0 };
        if first > KEY_MAX || second > VALUE_MAX {
            return Ok(Item::Malformed);
        }
        let Some(parts) = buffer.get(HEAD..HEAD + first + second) else { break };
        let (one, two) = parts.split_at(first);
        match kind {
            0 => return Ok(Item::End),
            1 if is_bounded => take(Found::Pair(one, two))?,
            2 => take(Found::Gap(one, is_bounded.then_some(two)))?,
            _ => return Ok(Item::Malformed),
        }
        buffer.advance(HEAD + first + second);
    }
    Ok(Item::Incomplete)
}

/// A peer's quarantined database. Reads block, so use it on a blocking thread.
#[derive(Debug)]
pub struct RemoteKeys {
    client: Dialer,
    us: Address,
    to: NodeId,
    url: String,
    runtime: tokio::runtime::Handle,
}

impl Peers {
    #[must_use]
    pub fn remote_keys(&self, to: NodeId) -> Option<RemoteKeys> {
        let url = format!("{}/v1/raft/keys", self.url(to)?);
        let (client, us) = (self.inner.client.separate(), self.inner.us);
        Some(RemoteKeys { client, us, to, url, runtime: self.inner.runtime.clone() })
    }
}

impl KeySource for RemoteKeys {
    fn read(
        &mut self,
        tree: Tree,
        low: &[u8],
        high: Option<&[u8]>,
        take: Take<'_>,
    ) -> Result<bool, StoreError> {
        let copy = Bytes::copy_from_slice;
        let wanted = Wanted { tree, low: copy(low), high: high.map(copy) };
        let body = addressed(self.us, self.to, SILENCE_MAX, &wanted.encode());
        let request = self.client.post(&self.url).body(body);
        let sent = self.runtime.block_on(async { timeout(SILENCE_MAX, request.send()).await });
        let Ok(Ok(mut response)) = sent else { return Ok(false) };
        if !response.status().is_success() {
            return Ok(false);
        }
        let mut buffer = BytesMut::new();
        loop {
            let next =
                self.runtime.block_on(async { timeout(SILENCE_MAX, response.chunk()).await });
            let Ok(Ok(Some(chunk))) = next else { return Ok(false) };
            buffer.extend_from_slice(&chunk);
            match take_items(&mut buffer, take)? {
                Item::Incomplete => {}
                Item::End => return Ok(true),
                Item::Malformed => return Ok(false),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_and_items_survive_their_encoding() {
        let low = Bytes::from_static(b"a");
        for high in [None, Some(Bytes::new()), Some(Bytes::from_static(b"bc"))] {
            let wanted = Wanted { tree: Tree::Ttl, low: low.clone(), high };
            assert_eq!(Wanted::decode(wanted.encode()), Some(wanted));
        }
        assert_eq!(Wanted::decode(Bytes::from_static(&[9; 8])), None);
        let items = [
            Found::Pair(b"key", b"value"),
            Found::Gap(b"", None),
            Found::Pair(b"", b""),
            Found::Gap(b"low", Some(b"higher")),
        ];
        let mut bytes = BytesMut::new();
        items.iter().for_each(|item| encode_found(Some(*item), &mut bytes));
        encode_found(None, &mut bytes);
        let (mut buffer, mut seen) = (BytesMut::new(), 0);
        for (at, byte) in bytes.iter().enumerate() {
            buffer.put_u8(*byte);
            let taken = take_items(&mut buffer, &mut |found| {
                assert_eq!(found, items[seen]);
                seen += 1;
                Ok(())
            });
            assert_eq!(matches!(taken, Ok(Item::End)), at + 1 == bytes.len());
        }
        assert_eq!(seen, items.len());
        let mut strange = BytesMut::from(&[7; 20][..]);
        assert!(matches!(take_items(&mut strange, &mut |_| Ok(())), Ok(Item::Malformed)));
    }
}
