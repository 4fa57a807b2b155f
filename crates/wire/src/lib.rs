//! The binary format of the messages between nodes. The decoder accepts any input: it returns a
//! packet or an error, and it never panics. It checks each length before it uses it.
//!
//! A packet consists of a header, the fields of its message and, for an append, the frames of its
//! entries. The frames are copied from the log without change. Little-endian:
//!
//! | bytes  | field | meaning |
//! |--------|-------|---------|
//! | 0..4   | magic | `MMRP` |
//! | 4..6   | version | of the rules that the receiver must know: 1, or that of the entries |
//! | 6      | kind | of the message |
//! | 7      | rules | the newest version that the sender knows; 0: version 1 |
//! | 8..24  | cluster | the cluster's id |
//! | 24..32 | from | the sender |
//! | 32..40 | to | the receiver |
//! | 40..48 | incarnation | of the sender's data directory |
//! | 48..56 | term | the sender's |
//! | 56..60 | fields | length of the message's fields |
//! | 60..64 | frames | length of the frames after the fields |
//! | 64..68 | crc | CRC-32C of the header before it and of the fields |
//!
//! The frames have their own checksums (see `store::frame`). The receiver checks them before it
//! writes them to its log.

mod report;

pub use report::{Handover, Report, Resource};

use bytes::{Buf, Bytes, BytesMut};

use raft::message::{EntryRun, Envelope, Message, SnapshotMeta};
use raft::types::{ClusterId, Index, LogId, Membership, NodeId, Rules, Term};
use store::checksum::{crc32c, crc32c_append};

/// Bytes of a packet before the fields.
pub const HEADER: usize = 68;
/// Longest encoded membership, with old and new members. It must fit into the meta page of the
/// database.
pub const MEMBERSHIP_MAX: usize = 2040;
/// Maximum size of the fields in bytes. Only a membership comes near this limit.
const FIELDS_MAX: usize = 64 << 10;
/// Maximum size of the frames in one packet: one entry of the largest size, or a full batch.
pub const FRAMES_MAX: usize = 24 << 20;
/// The packet kind of a heartbeat.
const HEARTBEAT: u8 = 8;
/// The kind of a heartbeat with [`Clocks`] after its other fields.
const HEARTBEAT_WITH_CLOCKS: u8 = 14;
const HEARTBEAT_REPLY: u8 = 9;
/// The kind of a heartbeat with [`Clocks`] and a [`Report`].
const HEARTBEAT_WITH_REPORT: u8 = 15;
/// The kind of a heartbeat reply with a [`Report`].
const REPLY_WITH_REPORT: u8 = 16;
const MAGIC: u32 = u32::from_le_bytes(*b"MMRP");
/// The kind of [`Maintenance::Here`].
const HERE: u8 = 39;

/// Why a packet was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// The bytes are not a packet, or were corrupted in transit.
    #[error("not a packet: {0}")]
    Malformed(&'static str),
    /// The entries in the packet need newer rules than this binary supports. It would apply them
    /// differently from the other nodes.
    #[error("the packet needs feature version {0}, which this binary does not support")]
    Newer(u16),
    /// A valid packet for another node or cluster. An address was reused, or the configuration is
    /// wrong.
    #[error("the packet is for {wanted}, but this is {found}")]
    Misdirected {
        /// The receiver that the packet names.
        wanted: String,
        /// This node.
        found: String,
    },
}

/// The identity of a node. It is written into each packet that it sends, and compared with each
/// packet that it receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Address {
    pub cluster: ClusterId,
    pub node: NodeId,
    /// The incarnation of its data directory.
    pub incarnation: u64,
    /// The newest rules that the node's binary supports.
    pub rules: Rules,
}

/// One message between two nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Packet {
    pub from: NodeId,
    /// The sender's incarnation.
    pub incarnation: u64,
    /// The number of the sender's process. It is not encoded: the transport sets it, from the request.
    pub process: Option<u64>,
    /// The newest rules that the sender's binary supports.
    pub rules: Rules,
    pub content: Content,
    /// The sender's clocks, in a heartbeat.
    pub clocks: Option<Clocks>,
    /// Boxed, because most packets have none.
    pub report: Option<Box<Report>>,
    /// The entries of an append or of [`Maintenance::Frames`], as they are in the log; otherwise
    /// empty.
    pub frames: Bytes,
}

/// The clocks of a leader when it sends a heartbeat, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Clocks {
    /// The replicated clock.
    pub time_ms: u64,
    /// Wall-clock time since the Unix epoch.
    pub wall_ms: u64,
}

/// The message in a packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content {
    /// A Raft message. An append still lacks its `entries`. They are filled in once the frames have
    /// been checked.
    Protocol(Envelope),
    /// A message outside of the Raft protocol.
    Maintenance(Maintenance),
}

/// Messages between nodes about their files, addresses and versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Maintenance {
    /// The sender's copies of these entries are damaged. It asks for the receiver's copies.
    Fetch { first: Index, last: Index },
    /// The response to `Fetch`, with as many frames as fit in one packet.
    Frames,
    /// The digest of the sender's state after an entry.
    Digest { index: Index, digest: u128 },
    /// The sender has lost its database. It asks for a snapshot.
    NeedState,
    /// The receiver is not a member of the cluster, or was one with another data directory.
    NotAMember,
    /// The sender can be reached at the address that this stream announced.
    Here,
    /// An operator has finalized the upgrade that the receiver is holding back.
    Finalize,
    /// The receiver has announced older rules than the current ones of the cluster.
    Outdated {
        /// The current rules.
        rules: Rules,
    },
    /// The sender stops, because the receiver has replaced entries that were committed.
    Replaced {
        /// The first entry that differs.
        first: Index,
        /// The last entry that the sender knows to be committed.
        last: Index,
    },
    /// A follower measures its round trip.
    Ping {
        /// The sender's monotonic time, in microseconds.
        sent_us: u64,
    },
    /// The response to `Ping`.
    Pong {
        /// The time in the ping.
        sent_us: u64,
        /// See [`Report::sync_us`].
        sync_us: u64,
    },
}

/// Encodes a Raft message. The caller must send `frames` bytes of frames after it. A receiver that
/// does not support the rules `needs` rejects the packet.
///
/// # Panics
/// If the frames are longer than [`FRAMES_MAX`]. The caller must split them.
#[must_use]
pub fn encode(us: Address, envelope: &Envelope, frames: usize, needs: Rules) -> Vec<u8> {
    let mut out = vec![0; HEADER];
    let kind = put_fields(&envelope.message, &mut out);
    let Envelope { from, to, term, .. } = *envelope;
    finish(us, (from, to, term), (kind, needs), frames, out)
}

/// Like [`encode`], for a heartbeat that also carries the clocks of the leader.
#[must_use]
pub fn encode_heartbeat(
    us: Address,
    heartbeat: &Envelope,
    clocks: Clocks,
    report: Option<&Report>,
) -> Vec<u8> {
    let mut out = vec![0; HEADER];
    put_fields(&heartbeat.message, &mut out);
    put(&mut out, &[clocks.time_ms, clocks.wall_ms]);
    if let Some(report) = report {
        report.put(&mut out);
    }
    let kind = if report.is_some() { HEARTBEAT_WITH_REPORT } else { HEARTBEAT_WITH_CLOCKS };
    let Envelope { from, to, term, .. } = *heartbeat;
    finish(us, (from, to, term), (kind, Rules::FIRST), 0, out)
}

/// Like [`encode`], for a heartbeat reply with a report.
#[must_use]
pub fn encode_heartbeat_reply(us: Address, reply: &Envelope, report: &Report) -> Vec<u8> {
    let mut out = vec![0; HEADER];
    put_fields(&reply.message, &mut out);
    report.put(&mut out);
    let Envelope { from, to, term, .. } = *reply;
    finish(us, (from, to, term), (REPLY_WITH_REPORT, Rules::FIRST), 0, out)
}

/// Like [`encode`], for a maintenance message.
///
/// # Panics
/// As for [`encode`].
#[must_use]
pub fn encode_maintenance(us: Address, to: NodeId, message: Maintenance, frames: usize) -> Vec<u8> {
    let mut out = vec![0; HEADER];
    let kind = match message {
        Maintenance::Fetch { first, last } => {
            put(&mut out, &[first.0, last.0]);
            32
        }
        Maintenance::Frames => 33,
        Maintenance::Digest { index, digest } => {
            put(&mut out, &[index.0]);
            out.extend(digest.to_le_bytes());
            34
        }
        Maintenance::NeedState => 35,
        Maintenance::NotAMember => 36,
        Maintenance::Here => HERE,
        Maintenance::Finalize => 40,
        Maintenance::Outdated { rules } => {
            put(&mut out, &[u64::from(rules.0)]);
            37
        }
        Maintenance::Replaced { first, last } => {
            put(&mut out, &[first.0, last.0]);
            38
        }
        Maintenance::Ping { sent_us } => {
            put(&mut out, &[sent_us]);
            41
        }
        Maintenance::Pong { sent_us, sync_us } => {
            put(&mut out, &[sent_us, sync_us]);
            42
        }
    };
    finish(us, (us.node, to, Term(0)), (kind, Rules::FIRST), frames, out)
}

fn put(out: &mut Vec<u8>, numbers: &[u64]) {
    out.extend(numbers.iter().flat_map(|number| number.to_le_bytes()));
}

/// Fills in the header.
fn finish(
    us: Address,
    (from, to, term): (NodeId, NodeId, Term),
    (kind, needs): (u8, Rules),
    frames: usize,
    mut out: Vec<u8>,
) -> Vec<u8> {
    assert!(frames <= FRAMES_MAX, "the sender splits what is larger");
    let fields = u32::try_from(out.len() - HEADER).expect("fields are small");
    let frames = u32::try_from(frames).expect("checked above");
    out[0..4].copy_from_slice(&MAGIC.to_le_bytes());
    out[4..6].copy_from_slice(&u16::from(needs.0).to_le_bytes());
    out[6] = kind;
    out[7] = if us.rules > Rules::FIRST { us.rules.0 } else { 0 };
    out[8..24].copy_from_slice(&us.cluster.0.to_le_bytes());
    out[24..32].copy_from_slice(&from.0.to_le_bytes());
    out[32..40].copy_from_slice(&to.0.to_le_bytes());
    out[40..48].copy_from_slice(&us.incarnation.to_le_bytes());
    out[48..56].copy_from_slice(&term.0.to_le_bytes());
    out[56..60].copy_from_slice(&fields.to_le_bytes());
    out[60..64].copy_from_slice(&frames.to_le_bytes());
    let crc = crc32c_append(crc32c(&out[..64]), &out[HEADER..]);
    out[64..68].copy_from_slice(&crc.to_le_bytes());
    out
}

/// Removes one packet from the front of `buffer`; `None`: it is not complete yet.
///
/// # Errors
/// See [`WireError`]. After `Malformed` the rest of the stream cannot be decoded.
pub fn decode(us: Address, buffer: &mut BytesMut) -> Result<Option<Packet>, WireError> {
    let Some(header) = buffer.first_chunk::<HEADER>() else { return Ok(None) };
    let mut head = Fields { left: header };
    if head.u32()? != MAGIC {
        return Err(WireError::Malformed("wrong magic"));
    }
    let needs = head.u16()?;
    if needs < u16::from(Rules::FIRST.0) {
        return Err(WireError::Malformed("unsupported protocol version"));
    }
    if needs > u16::from(us.rules.0) {
        return Err(WireError::Newer(needs));
    }
    let (kind, rules) = (head.u8()?, Rules(head.u8()?).max(Rules::FIRST));
    let cluster = ClusterId(head.u128()?);
    let (from, to) = (NodeId(head.u64()?), NodeId(head.u64()?));
    let (incarnation, term) = (head.u64()?, Term(head.u64()?));
    let (fields, frames, crc) = (head.len()?, head.len()?, head.u32()?);
    if fields > FIELDS_MAX || frames > FRAMES_MAX {
        return Err(WireError::Malformed("a length beyond the limit"));
    }
    // This check needs only the header, so a stream from another cluster is rejected immediately.
    if cluster != us.cluster || to != us.node {
        return Err(WireError::Misdirected {
            wanted: format!("{to} of cluster {cluster}"),
            found: format!("{} of cluster {}", us.node, us.cluster),
        });
    }
    if buffer.len() < HEADER + fields + frames {
        buffer.reserve(HEADER + fields + frames - buffer.len());
        return Ok(None);
    }
    let found = crc32c(buffer.get(..64).unwrap_or_default());
    let rest = buffer.get(HEADER..HEADER + fields).unwrap_or_default();
    if crc32c_append(found, rest) != crc {
        return Err(WireError::Malformed("wrong checksum"));
    }
    let mut packet = buffer.split_to(HEADER + fields + frames).freeze();
    packet.advance(HEADER);
    let head = packet.split_to(fields);
    let mut input = Fields { left: &head };
    let (mut clocks, mut report) = (None, None);
    let (content, with_frames) = if kind < 32 {
        let message = take_fields(kind, &mut input)?;
        if matches!(kind, HEARTBEAT_WITH_CLOCKS | HEARTBEAT_WITH_REPORT) {
            clocks = Some(Clocks { time_ms: input.u64()?, wall_ms: input.u64()? });
        }
        if matches!(kind, HEARTBEAT_WITH_REPORT | REPLY_WITH_REPORT) {
            report = Some(Box::new(Report::take(&mut input)?));
        }
        let with_frames = matches!(message, Message::Append { .. });
        (Content::Protocol(Envelope { from, to, term, message }), with_frames)
    } else {
        let message = take_maintenance(kind, &mut input)?;
        (Content::Maintenance(message), message == Maintenance::Frames)
    };
    if !input.left.is_empty() {
        return Err(WireError::Malformed("bytes after the fields"));
    }
    if !packet.is_empty() && !with_frames {
        return Err(WireError::Malformed("frames on a message that has none"));
    }
    Ok(Some(Packet {
        from,
        incarnation,
        process: None,
        rules,
        content,
        clocks,
        report,
        frames: packet,
    }))
}

/// Reads the cluster and the receiver from the beginning of a packet; `None`: it is not a packet.
#[must_use]
pub fn addressee(head: &[u8]) -> Option<(ClusterId, NodeId)> {
    let (magic, rest) = head.split_first_chunk()?;
    let (cluster, rest) = rest.get(4..)?.split_first_chunk()?;
    let to = rest.get(8..)?.first_chunk()?;
    let is_packet = u32::from_le_bytes(*magic) == MAGIC;
    is_packet.then(|| (ClusterId(u128::from_le_bytes(*cluster)), NodeId(u64::from_le_bytes(*to))))
}

/// Reads the sender from the beginning of a packet that has an [`addressee`]. `None` for
/// [`Maintenance::Here`], which is all that a node sends once it knows of its removal.
#[must_use]
pub fn claimant(head: &[u8]) -> Option<NodeId> {
    let sender = NodeId(u64::from_le_bytes(*head.get(24..)?.first_chunk()?));
    (*head.get(6)? != HERE).then_some(sender)
}

fn take_maintenance(kind: u8, input: &mut Fields<'_>) -> Result<Maintenance, WireError> {
    Ok(match kind {
        32 => Maintenance::Fetch { first: input.index()?, last: input.index()? },
        33 => Maintenance::Frames,
        34 => Maintenance::Digest { index: input.index()?, digest: input.u128()? },
        35 => Maintenance::NeedState,
        36 => Maintenance::NotAMember,
        37 => Maintenance::Outdated { rules: input.rules()? },
        38 => Maintenance::Replaced { first: input.index()?, last: input.index()? },
        HERE => Maintenance::Here,
        40 => Maintenance::Finalize,
        41 => Maintenance::Ping { sent_us: input.u64()? },
        42 => Maintenance::Pong { sent_us: input.u64()?, sync_us: input.u64()? },
        _ => return Err(WireError::Malformed("unknown kind of message")),
    })
}

fn put_fields(message: &Message, out: &mut Vec<u8>) -> u8 {
    match message {
        Message::PreVote { last } => {
            put(out, &[last.term.0, last.index.0]);
            1
        }
        Message::PreVoteReply { granted } => {
            put(out, &[u64::from(*granted)]);
            2
        }
        Message::Vote { last, transfer } => {
            put(out, &[last.term.0, last.index.0, u64::from(*transfer)]);
            3
        }
        Message::VoteReply { granted } => {
            put(out, &[u64::from(*granted)]);
            4
        }
        Message::Append { prev, entries: _, commit, read_seq } => {
            put(out, &[prev.term.0, prev.index.0, commit.0, *read_seq]);
            5
        }
        Message::Accepted { matched, read_seq } => {
            put(out, &[matched.0, *read_seq]);
            6
        }
        Message::Rejected { prev, hint, last, read_seq } => {
            put(out, &[prev.0, hint.term.0, hint.index.0, last.0, *read_seq]);
            7
        }
        Message::Heartbeat { commit, read_seq } => {
            put(out, &[commit.0, *read_seq]);
            HEARTBEAT
        }
        Message::HeartbeatReply { read_seq } => {
            put(out, &[*read_seq]);
            HEARTBEAT_REPLY
        }
        Message::ReadIndex { id } => {
            put(out, &[*id]);
            10
        }
        Message::ReadIndexReply { id, index } => {
            put(out, &[*id, u64::from(index.is_some()), index.unwrap_or_default().0]);
            11
        }
        Message::TimeoutNow => 12,
        Message::Acknowledged { matched, last, life } => {
            let has_life = u64::from(life.is_some());
            put(out, &[matched.0, last.term.0, last.index.0, has_life, life.unwrap_or_default()]);
            13
        }
    }
}

fn take_fields(kind: u8, input: &mut Fields<'_>) -> Result<Message, WireError> {
    Ok(match kind {
        1 => Message::PreVote { last: input.log_id()? },
        2 => Message::PreVoteReply { granted: input.flag()? },
        3 => Message::Vote { last: input.log_id()?, transfer: input.flag()? },
        4 => Message::VoteReply { granted: input.flag()? },
        5 => {
            let prev = input.log_id()?;
            let entries = EntryRun { last: prev.index, ..EntryRun::default() };
            Message::Append { prev, entries, commit: input.index()?, read_seq: input.u64()? }
        }
        6 => Message::Accepted { matched: input.index()?, read_seq: input.u64()? },
        7 => Message::Rejected {
            prev: input.index()?,
            hint: input.log_id()?,
            last: input.index()?,
            read_seq: input.u64()?,
        },
        HEARTBEAT | HEARTBEAT_WITH_CLOCKS | HEARTBEAT_WITH_REPORT => {
            Message::Heartbeat { commit: input.index()?, read_seq: input.u64()? }
        }
        HEARTBEAT_REPLY | REPLY_WITH_REPORT => Message::HeartbeatReply { read_seq: input.u64()? },
        10 => Message::ReadIndex { id: input.u64()? },
        11 => {
            let (id, known, index) = (input.u64()?, input.flag()?, input.index()?);
            Message::ReadIndexReply { id, index: known.then_some(index) }
        }
        12 => Message::TimeoutNow,
        13 => {
            let (matched, last) = (input.index()?, input.log_id()?);
            let (is_known, life) = (input.flag()?, input.u64()?);
            Message::Acknowledged { matched, last, life: is_known.then_some(life) }
        }
        _ => return Err(WireError::Malformed("unknown kind of message")),
    })
}

/// Encodes a membership for a log entry or a snapshot.
#[must_use]
pub fn encode_membership(membership: &Membership) -> Vec<u8> {
    let version = if membership.witness.is_some() { WITH_WITNESS } else { PLAIN };
    let mut out = vec![version, u8::from(membership.auto_leave)];
    let lists = [
        &membership.voters,
        &membership.outgoing,
        &membership.learners,
        &membership.learners_next,
        &membership.promote,
    ];
    for list in lists {
        out.extend((list.len() as u64).to_le_bytes());
        out.extend(list.iter().flat_map(|id| id.0.to_le_bytes()));
    }
    out.extend((membership.addresses.len() as u64).to_le_bytes());
    for (id, url) in &membership.addresses {
        out.extend(id.0.to_le_bytes());
        out.extend((url.len() as u64).to_le_bytes());
        out.extend(url.as_bytes());
    }
    out.extend((membership.incarnations.len() as u64).to_le_bytes());
    for (id, incarnation) in &membership.incarnations {
        put(&mut out, &[id.0, *incarnation]);
    }
    out.extend(membership.witness.into_iter().flat_map(u64::to_le_bytes));
    out
}

/// Begins a membership.
const PLAIN: u8 = 1;
/// Begins a membership that ends with the ID of its witness (feature version 12).
const WITH_WITNESS: u8 = 3;
/// Begins a log entry that has a cluster event before its membership (feature version 8).
const WITH_EVENT: u8 = 2;

/// Encodes a membership for a log entry, with the event that the state machine records.
#[must_use]
pub fn encode_membership_with_event(membership: &Membership, event: &[u8]) -> Vec<u8> {
    let len = (event.len() as u64).to_le_bytes();
    [&[WITH_EVENT][..], &len, event, &encode_membership(membership)].concat()
}

/// Splits a configuration entry into its event, which may be empty, and its membership.
#[must_use]
pub fn split_event(payload: &[u8]) -> (&[u8], &[u8]) {
    let split = || {
        let (len, rest) = payload.strip_prefix(&[WITH_EVENT])?.split_first_chunk()?;
        rest.split_at_checked(usize::try_from(u64::from_le_bytes(*len)).ok()?)
    };
    split().unwrap_or((&[], payload))
}

/// Decodes the result of [`encode_membership`] or [`encode_membership_with_event`].
pub fn decode_membership(bytes: &[u8]) -> Result<Membership, WireError> {
    let (_, membership) = split_event(bytes);
    let mut input = Fields { left: membership };
    let version = input.u8()?;
    if version != PLAIN && version != WITH_WITNESS {
        return Err(WireError::Malformed("another version of a configuration"));
    }
    let auto_leave = match input.u8()? {
        0 => false,
        1 => true,
        _ => return Err(WireError::Malformed("invalid boolean")),
    };
    let mut list = || {
        let len = input.count()?;
        (0..len).map(|_| Ok(NodeId(input.u64()?))).collect::<Result<Vec<_>, WireError>>()
    };
    let (voters, outgoing, learners) = (list()?, list()?, list()?);
    let (learners_next, promote) = (list()?, list()?);
    let mut addresses = std::collections::BTreeMap::new();
    for _ in 0..input.count()? {
        let id = NodeId(input.u64()?);
        let len = input.count()?;
        let url = std::str::from_utf8(input.take(len)?)
            .map_err(|_| WireError::Malformed("an address that is not UTF-8"))?;
        addresses.insert(id, url.to_owned());
    }
    let mut incarnations = std::collections::BTreeMap::new();
    for _ in 0..input.count()? {
        incarnations.insert(NodeId(input.u64()?), input.u64()?);
    }
    let witness = if version == WITH_WITNESS { Some(input.u64()?) } else { None };
    if !input.left.is_empty() {
        return Err(WireError::Malformed("bytes after a configuration"));
    }
    Ok(Membership {
        voters,
        outgoing,
        learners,
        learners_next,
        auto_leave,
        promote,
        addresses,
        incarnations,
        witness,
    })
}

/// Encodes what is sent before the chunks of a snapshot: its last entry and its membership.
#[must_use]
pub fn encode_snapshot_meta(meta: &SnapshotMeta) -> Vec<u8> {
    let mut out = Vec::new();
    out.extend(meta.last.term.0.to_le_bytes());
    out.extend(meta.last.index.0.to_le_bytes());
    out.extend(encode_membership(&meta.membership));
    out
}

/// Decodes the result of [`encode_snapshot_meta`].
pub fn decode_snapshot_meta(bytes: &[u8]) -> Result<SnapshotMeta, WireError> {
    let mut input = Fields { left: bytes };
    let last = input.log_id()?;
    Ok(SnapshotMeta { last, membership: decode_membership(input.left)? })
}

/// The input of a decoder. Each method checks that enough bytes are left.
struct Fields<'a> {
    left: &'a [u8],
}

impl<'a> Fields<'a> {
    fn take(&mut self, len: usize) -> Result<&'a [u8], WireError> {
        let (taken, left) =
            self.left.split_at_checked(len).ok_or(WireError::Malformed("truncated fields"))?;
        self.left = left;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], WireError> {
        self.take(N)?.try_into().map_err(|_| WireError::Malformed("truncated fields"))
    }

    fn u8(&mut self) -> Result<u8, WireError> {
        Ok(self.array::<1>()?[0])
    }

    fn u16(&mut self) -> Result<u16, WireError> {
        Ok(u16::from_le_bytes(self.array()?))
    }

    fn u32(&mut self) -> Result<u32, WireError> {
        Ok(u32::from_le_bytes(self.array()?))
    }

    fn u64(&mut self) -> Result<u64, WireError> {
        Ok(u64::from_le_bytes(self.array()?))
    }

    fn u128(&mut self) -> Result<u128, WireError> {
        Ok(u128::from_le_bytes(self.array()?))
    }

    fn len(&mut self) -> Result<usize, WireError> {
        usize::try_from(self.u32()?).map_err(|_| WireError::Malformed("a length beyond memory"))
    }

    /// Reads the length of a list. Each item takes at least one byte. So a count above the number
    /// of bytes left is rejected before memory is allocated for the items.
    fn count(&mut self) -> Result<usize, WireError> {
        let count = usize::try_from(self.u64()?).unwrap_or(usize::MAX);
        if count > self.left.len() {
            return Err(WireError::Malformed("a count beyond the fields"));
        }
        Ok(count)
    }

    fn flag(&mut self) -> Result<bool, WireError> {
        match self.u64()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(WireError::Malformed("invalid boolean")),
        }
    }

    fn rules(&mut self) -> Result<Rules, WireError> {
        let rules = u8::try_from(self.u64()?)
            .map_err(|_| WireError::Malformed("invalid feature version"))?;
        Ok(Rules(rules))
    }

    fn index(&mut self) -> Result<Index, WireError> {
        Ok(Index(self.u64()?))
    }

    fn log_id(&mut self) -> Result<LogId, WireError> {
        Ok(LogId { term: Term(self.u64()?), index: Index(self.u64()?) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const US: Address =
        Address { cluster: ClusterId(7), node: NodeId(2), incarnation: 5, rules: Rules(3) };

    fn id(term: u64, index: u64) -> LogId {
        LogId { term: Term(term), index: Index(index) }
    }

    fn messages() -> Vec<Message> {
        vec![
            Message::PreVote { last: id(3, 9) },
            Message::PreVoteReply { granted: true },
            Message::Vote { last: id(3, 9), transfer: true },
            Message::VoteReply { granted: false },
            Message::Append {
                prev: id(2, 4),
                entries: EntryRun { last: Index(4), ..EntryRun::default() },
                commit: Index(3),
                read_seq: 8,
            },
            Message::Accepted { matched: Index(4), read_seq: 8 },
            Message::Rejected { prev: Index(9), hint: id(1, 2), last: Index(6), read_seq: 0 },
            Message::Heartbeat { commit: Index(4), read_seq: 9 },
            Message::HeartbeatReply { read_seq: 9 },
            Message::ReadIndex { id: 77 },
            Message::ReadIndexReply { id: 77, index: Some(Index(4)) },
            Message::ReadIndexReply { id: 78, index: None },
            Message::TimeoutNow,
            Message::Acknowledged { matched: Index(4), last: id(2, 4), life: Some(7) },
            Message::Acknowledged { matched: Index(4), last: id(2, 4), life: None },
        ]
    }

    fn maintenance() -> impl Iterator<Item = Maintenance> {
        let digest = Maintenance::Digest { index: Index(4096), digest: u128::MAX / 3 };
        let fetch = Maintenance::Fetch { first: Index(5), last: Index(9) };
        let outdated = Maintenance::Outdated { rules: Rules(3) };
        let replaced = Maintenance::Replaced { first: Index(5), last: Index(9) };
        let plain = [
            Maintenance::Frames,
            Maintenance::NeedState,
            Maintenance::NotAMember,
            Maintenance::Here,
            Maintenance::Ping { sent_us: 5 },
            Maintenance::Pong { sent_us: 5, sync_us: 9 },
        ];
        plain.into_iter().chain([fetch, digest, outdated, replaced])
    }

    fn envelope(message: Message) -> Envelope {
        Envelope { from: NodeId(1), to: NodeId(2), term: Term(3), message }
    }

    #[test]
    fn packets_are_decoded_however_the_stream_is_cut() {
        let mut stream = Vec::new();
        for message in messages() {
            let frames: &[u8] =
                if matches!(message, Message::Append { .. }) { b"frames" } else { b"" };
            stream.extend(encode(US, &envelope(message), frames.len(), Rules::FIRST));
            stream.extend(frames);
        }
        let us = Address { node: NodeId(1), ..US };
        for message in maintenance() {
            let frames: &[u8] = if message == Maintenance::Frames { b"frames" } else { b"" };
            stream.extend(encode_maintenance(us, US.node, message, frames.len()));
            stream.extend(frames);
        }
        for step in [1, 7, 64, stream.len()] {
            let mut buffer = BytesMut::new();
            let mut found = Vec::new();
            for part in stream.chunks(step) {
                buffer.extend_from_slice(part);
                while let Some(packet) = decode(US, &mut buffer).unwrap() {
                    found.push(packet.content);
                }
            }
            let sent = messages().into_iter().map(|message| Content::Protocol(envelope(message)));
            let sent: Vec<Content> = sent.chain(maintenance().map(Content::Maintenance)).collect();
            assert_eq!(found, sent, "cut into steps of {step}");
        }
    }

    #[test]
    fn a_flipped_bit_is_always_detected() {
        let maintenance = maintenance().map(|message| encode_maintenance(US, US.node, message, 0));
        let messages =
            messages().into_iter().map(|message| encode(US, &envelope(message), 0, Rules(3)));
        for (number, good) in messages.chain(maintenance).enumerate() {
            for at in 0..good.len() * 8 {
                let mut bad = good.clone();
                bad[at / 8] ^= 1 << (at % 8);
                let mut buffer = BytesMut::from(&bad[..]);
                let decoded = decode(US, &mut buffer);
                assert!(!matches!(decoded, Ok(Some(_))), "bit {at} of message {number}");
            }
        }
    }

    #[test]
    fn a_heartbeat_carries_the_clocks_of_the_leader() {
        let heartbeat = envelope(Message::Heartbeat { commit: Index(4), read_seq: 9 });
        let clocks = Clocks { time_ms: 5, wall_ms: u64::MAX };
        for (packet, clocks) in [
            (encode_heartbeat(US, &heartbeat, clocks, None), Some(clocks)),
            (encode(US, &heartbeat, 0, Rules::FIRST), None),
        ] {
            let packet = decode(US, &mut BytesMut::from(&packet[..])).unwrap().unwrap();
            assert_eq!(packet.content, Content::Protocol(heartbeat.clone()));
            assert_eq!(packet.clocks, clocks);
        }
    }

    #[test]
    fn heartbeats_and_their_replies_carry_reports() {
        let heartbeat = envelope(Message::Heartbeat { commit: Index(4), read_seq: 9 });
        let reply = envelope(Message::HeartbeatReply { read_seq: 9 });
        let clocks = Clocks { time_ms: 5, wall_ms: 6 };
        let full = |resource| Report {
            applied: Index(1),
            waiting: Some((resource, 2)),
            arrivals: 3,
            has_unsynced: false,
            is_fit: true,
            has_bad_links: false,
            sync_us: 4,
            delay_us: Some(5),
            sync_request: Some(0),
            is_leader_chosen: false,
            handover: Some(Handover { term: Term(6), count: 7, age_us: 8 }),
        };
        let reports = [Resource::Log, Resource::Database, Resource::Link].map(full);
        for report in reports.into_iter().chain([Report::default()]) {
            for (packet, sent, clocks) in [
                (encode_heartbeat(US, &heartbeat, clocks, Some(&report)), &heartbeat, Some(clocks)),
                (encode_heartbeat_reply(US, &reply, &report), &reply, None),
            ] {
                let packet = decode(US, &mut BytesMut::from(&packet[..])).unwrap().unwrap();
                assert_eq!(packet.content, Content::Protocol(sent.clone()));
                assert_eq!((packet.clocks, packet.report), (clocks, Some(Box::new(report))));
            }
        }
    }

    #[test]
    fn a_packet_for_another_cluster_or_node_is_misdirected() {
        let good = encode(US, &envelope(Message::TimeoutNow), 0, Rules::FIRST);
        for us in [Address { cluster: ClusterId(8), ..US }, Address { node: NodeId(3), ..US }] {
            let decoded = decode(us, &mut BytesMut::from(&good[..]));
            assert!(matches!(decoded, Err(WireError::Misdirected { .. })));
        }
    }

    /// Version 0.1.0 accepts only packets of version 1. It writes 0 in the place of its rules.
    #[test]
    fn a_packet_that_needs_newer_rules_is_refused() {
        for (knows, needs, taken) in [(1, 1, true), (3, 1, true), (3, 3, true), (2, 3, false)] {
            let us = Address { rules: Rules(knows), ..US };
            let packet = encode(us, &envelope(Message::TimeoutNow), 0, Rules(needs));
            assert_eq!(packet[7], if knows == 1 { 0 } else { knows });
            match decode(us, &mut BytesMut::from(&packet[..])) {
                Ok(Some(packet)) => assert_eq!((taken, packet.rules), (true, Rules(knows))),
                other => assert_eq!((taken, other), (false, Err(WireError::Newer(needs.into())))),
            }
        }
    }

    #[test]
    fn a_membership_is_decoded_only_as_a_whole() {
        let membership = Membership {
            voters: vec![NodeId(1), NodeId(2)],
            outgoing: vec![NodeId(3)],
            learners: vec![NodeId(4)],
            learners_next: vec![],
            auto_leave: true,
            promote: vec![NodeId(4)],
            addresses: [(NodeId(1), "http://127.0.0.1:3001".to_owned())].into(),
            incarnations: [(NodeId(1), 7)].into(),
            witness: None,
        };
        for membership in [Membership { witness: Some(0), ..membership.clone() }, membership] {
            let bytes = encode_membership(&membership);
            assert_eq!(decode_membership(&bytes), Ok(membership));
            for cut in 0..bytes.len() {
                assert!(decode_membership(&bytes[..cut]).is_err(), "cut at {cut}");
            }
        }
    }
}
