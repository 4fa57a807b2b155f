//! Tests of the protocol on nodes without threads, clocks, networks and files.
//!
//! | module | tests |
//! |---|---|
//! | `changes` | changes of the members, on the leader |
//! | `lasting` | clusters whose disks and links stay slow |
//! | `paper` | each claim of the Raft paper, on one node |
//! | `questions` | what the driver asks the protocol, and its limits, on one node |
//! | `delays` | elections and leadership while a sync or a vote is late, on one node |
//! | `early_elections` | elections that do not wait for the timeout |
//! | `scripts` | scenarios of a cluster, as readable transcripts in `scripts/` |
//! | `random` | clusters under random faults, with the paper's invariants after each event |
//!
//! `host` runs one node with its log and its disk in memory, `cluster` runs the scripts' commands.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on fails")]

// The name by which the other crates of the workspace call it.
extern crate mmapd_raft as raft;

mod changes;
mod cluster;
mod delays;
mod early_elections;
mod host;
mod lasting;
mod paper;
mod questions;
mod random;
mod scripts;
mod witness;
