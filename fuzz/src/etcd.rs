//! Requests of etcd's clients: a message means the same in both codecs, and the repair of a
//! connection does not depend on how its bytes arrive.

use bytes::Bytes;
use etcd_proto::messages::{MemberAddRequest, TxnRequest, WatchRequest};
use etcd_proto::{AuthorityRepair, Codec, Message};

const CODECS: [Codec; 2] = [Codec::Grpc, Codec::Json];

fn decode<M: Message + Default>(codec: Codec, bytes: Bytes, parts: usize) -> Option<M> {
    let mut message = M::default();
    codec.decode(bytes, parts, &mut message).ok().map(|()| message)
}

fn round_trips<M: Message + Default + PartialEq>(data: &[u8]) {
    // So few parts are not too deep for either codec.
    let read = |codec| decode::<M>(codec, Bytes::copy_from_slice(data), 80);
    for message in CODECS.into_iter().filter_map(read) {
        for codec in CODECS {
            assert!(decode(codec, codec.encode(&message), usize::MAX).as_ref() == Some(&message));
        }
    }
}

fn repaired(data: &[u8], piece: usize) -> Vec<u8> {
    let (mut repair, mut passed) = (AuthorityRepair::default(), Vec::new());
    for bytes in data.chunks(piece) {
        repair.push(bytes);
        let taken = std::iter::repeat_with(|| repair.take(piece));
        passed.extend(taken.take_while(|it| !it.is_empty()).flatten());
    }
    passed
}

/// One input.
pub fn run(data: &[u8]) {
    round_trips::<TxnRequest>(data);
    round_trips::<WatchRequest>(data);
    round_trips::<MemberAddRequest>(data);
    if let Ok(Some((plain, taken))) = Codec::Grpc.decompress_first(data, 1000) {
        assert!(plain.len() <= 1005 && taken <= data.len());
    }
    assert_eq!(repaired(data, 7), repaired(data, usize::MAX));
}

/// One of each form.
#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    [
        &br#"{"compare":[{"key":"YQ==","target":"MOD"}],"failure":[{"request_txn":{}}]}"#[..],
        br#"{"create_request":{"start_revision":"-3","filters":[1]},"peerURLs":["a"]}"#,
        b"\0\0\0\0\x0b\x12\x09\x22\x07\x12\x05\x12\x03\x0a\x01a",
        b"\0\0\0\0\x06\x0a\x04\x2a\x02\x01\x00",
        b"\x01\0\0\0\x14\x1f\x8b\x08\0\0\0\0\0\0\x03\x03\0\0\0\0\0\0\0\0\0",
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\x0d\x01\x04\0\0\0\x01\x83\x41\x0ahttp://a:1",
    ]
    .map(<[u8]>::to_vec)
    .into()
}
