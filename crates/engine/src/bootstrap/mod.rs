//! How a node gets its place in a cluster.
//!
//! | module | decides |
//! |---|---|
//! | `agree` | when the initial members have bootstrapped one cluster |
//! | `automatic` | whether an empty node with automatic membership bootstraps, joins or waits |
//! | `auto_join` | what the leader answers to such a node, or to one whose data may be outdated |
//! | `recovery` | how the survivors of such a cluster create its successor |
//! | `successor` | what a node records once a recovery has replaced its cluster |
//! | `old_members` | whether another member rules out `mmapd recover` |

mod agree;
mod auto_join;
mod automatic;
pub mod cluster_number;
mod initial_member;
mod old_members;
mod recovery;
mod successor;

pub use agree::{BootstrapReply, Decision, listed};
pub use auto_join::{Applicant, Denial, LeaderKnowledge, StoredData};
pub use automatic::{Observations, Step};
pub use initial_member::{InitialMember, Source};
pub use old_members::{Objection, OldMember, RecoveredData};
pub use recovery::{RecoveryOrder, RecoveryPhase, RecoveryReport, RecoveryStep, ReportedData};
pub use successor::{Successor, SuccessorMember};
