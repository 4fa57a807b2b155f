//! The encoding of leadership transfer requests from 0.1.0 followers. Later versions relay the
//! operator's HTTP request instead.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use engine::TransferError;
use raft::types::NodeId;

/// Decodes the member that should lead. `Some(None)`: the most caught-up voter. `None`: malformed.
#[must_use]
pub fn decode_wish(mut bytes: Bytes) -> Option<Option<NodeId>> {
    let to = bytes.try_get_u64_le().ok()?;
    bytes.is_empty().then_some((to != 0).then_some(NodeId(to)))
}

/// Encodes the leader's reply: the new leader, or the reason why leadership is not transferred.
#[must_use]
pub fn encode_handover(outcome: Result<NodeId, TransferError>) -> Bytes {
    let (code, node, entries) = match outcome {
        Ok(to) => (0, to, 0),
        Err(TransferError::NotLeader(leader)) => (1, leader.unwrap_or_default(), 0),
        Err(TransferError::NotAMember(to)) => (2, to, 0),
        Err(TransferError::Learner(to)) => (3, to, 0),
        Err(TransferError::Unreachable(to)) => (4, to, 0),
        Err(TransferError::Behind(to, entries)) => (5, to, entries),
        Err(TransferError::Alone) => (6, NodeId(0), 0),
        Err(TransferError::AllUnreachable) => (7, NodeId(0), 0),
    };
    let mut out = BytesMut::with_capacity(17);
    out.put_u8(code);
    out.put_u64_le(node.0);
    out.put_u64_le(entries);
    out.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn followers_of_the_first_version_are_understood() {
        assert_eq!(decode_wish(Bytes::from_static(&[0; 8])), Some(None));
        assert_eq!(
            decode_wish(Bytes::from_static(&[7, 0, 0, 0, 0, 0, 0, 0])),
            Some(Some(NodeId(7)))
        );
        assert_eq!(decode_wish(Bytes::from_static(b"short")), None);
        for (outcome, code, node, entries) in [
            (Ok(NodeId(2)), 0, 2, 0),
            (Err(TransferError::NotLeader(None)), 1, 0, 0),
            (Err(TransferError::NotLeader(Some(NodeId(3)))), 1, 3, 0),
            (Err(TransferError::NotAMember(NodeId(9))), 2, 9, 0),
            (Err(TransferError::Learner(NodeId(4))), 3, 4, 0),
            (Err(TransferError::Unreachable(NodeId(2))), 4, 2, 0),
            (Err(TransferError::Behind(NodeId(2), 200)), 5, 2, 200),
            (Err(TransferError::Alone), 6, 0, 0),
            (Err(TransferError::AllUnreachable), 7, 0, 0),
        ] {
            let reply = [code, node, 0, 0, 0, 0, 0, 0, 0, entries, 0, 0, 0, 0, 0, 0, 0];
            assert_eq!(encode_handover(outcome)[..], reply);
        }
    }
}
