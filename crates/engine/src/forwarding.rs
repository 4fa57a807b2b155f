//! The leader's reply to a forwarded command. It tells the follower whether the command may have
//! been applied.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::retries::Attempt;
use crate::write::{WriteError, WriteReceipt};
use state::Applied;

/// Encodes the reply to a forwarded command.
#[must_use]
pub fn encode_reply(reply: &Attempt) -> Bytes {
    let mut out = BytesMut::new();
    match reply {
        Ok((applied, seen)) => {
            out.put_u8(5);
            out.put_u64_le(seen.steps);
            out.put_u64_le(seen.revision);
            out.put_u64_le(seen.time_ms);
            out.extend_from_slice(&applied.encode());
        }
        Err(
            WriteError::NotLeader(_)
            | WriteError::NoLeader
            | WriteError::Draining
            | WriteError::Unavailable(_),
        ) => out.put_u8(1),
        Err(WriteError::Overloaded) => out.put_u8(2),
        Err(WriteError::QuotaExceeded { limit, actual }) => {
            out.put_u8(3);
            out.put_u64_le(*limit);
            out.put_u64_le(*actual);
        }
        // Encoded as an unused quota of 0.
        Err(WriteError::NoSpace) => {
            out.put_u8(3);
            out.put_bytes(0, 16);
        }
        Err(WriteError::Unknown(_)) => out.put_u8(4),
    }
    out.freeze()
}

/// `None` if the bytes are not a reply.
pub fn decode_reply(mut bytes: Bytes) -> Option<Attempt> {
    Some(match bytes.try_get_u8().ok()? {
        5 => {
            let steps = bytes.try_get_u64_le().ok()?;
            let revision = bytes.try_get_u64_le().ok()?;
            let time_ms = bytes.try_get_u64_le().ok()?;
            Ok((Applied::decode(&bytes)?, WriteReceipt { revision, time_ms, steps }))
        }
        1 => Err(WriteError::NotLeader(None)),
        2 => Err(WriteError::Overloaded),
        3 => match (bytes.try_get_u64_le().ok()?, bytes.try_get_u64_le().ok()?) {
            (0, 0) => Err(WriteError::NoSpace),
            (limit, actual) => Err(WriteError::QuotaExceeded { limit, actual }),
        },
        4 => Err(WriteError::Unknown("the leader could not confirm it")),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_keep_their_released_encoding() {
        let pair = |tag, a: u64, b: u64| [&[tag][..], &a.to_le_bytes(), &b.to_le_bytes()].concat();
        let applied = Applied::ConditionFailed { current: Some(4) };
        let encoded =
            [pair(5, 7, 5), 6_u64.to_le_bytes().to_vec(), applied.encode().to_vec()].concat();
        for (reply, bytes) in [
            (Ok((applied, WriteReceipt { revision: 5, time_ms: 6, steps: 7 })), encoded),
            (Err(WriteError::NotLeader(None)), vec![1]),
            (Err(WriteError::Overloaded), vec![2]),
            (Err(WriteError::QuotaExceeded { limit: 9, actual: 10 }), pair(3, 9, 10)),
            (Err(WriteError::NoSpace), pair(3, 0, 0)),
            (Err(WriteError::Unknown("the leader could not confirm it")), vec![4]),
        ] {
            assert_eq!(encode_reply(&reply), bytes);
            assert_eq!(decode_reply(bytes.into()), Some(reply));
        }
        assert_eq!(encode_reply(&Err(WriteError::Draining)), vec![1]);
        assert_eq!(decode_reply(Bytes::new()), None);
    }
}
