//! The encoding of a cluster event, in log entries and in the catalog.

use bytes::Bytes;

use super::{Code, Input, put_bytes, whole};
use crate::command::CALLER_MAX;
use crate::command::event::{ClusterEvent, DETAIL_MAX, EventKind};

impl Code for ClusterEvent {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(self.kind as u8);
        self.wall_ms.put(out);
        put_bytes(self.author.as_bytes(), out);
        put_bytes(self.detail.as_bytes(), out);
    }
    fn parse(input: &mut Input<'_>) -> Option<Self> {
        Some(Self {
            kind: *EventKind::ALL.get(usize::from(input.byte()?))?,
            wall_ms: u64::parse(input)?,
            author: input.text(CALLER_MAX)?,
            detail: input.text(DETAIL_MAX)?,
        })
    }
}

impl ClusterEvent {
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.put(&mut out);
        out
    }

    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        whole(&Bytes::copy_from_slice(bytes))
    }
}
