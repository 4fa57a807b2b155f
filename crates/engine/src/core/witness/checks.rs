//! What the newest record allows: the witness's rules, which the nodes apply for it.

use crate::witness::{Holder, NamedProcess, Record};
use raft::types::Term;

/// Whether the witness votes for the running process `own`. `has_last`: its log contains the record's
/// last entry.
///
/// A process in a paired record has that entry, and every later commit has needed it. A solo node may
/// have restarted, because the record has seen each of its commits.
pub(super) fn grants_vote(record: &Record, own: NamedProcess, has_last: bool) -> bool {
    let is_named = match record.holder {
        Holder::Solo(solo) => solo.node == own.node,
        Holder::Paired(processes) => processes.contains(&own),
        Holder::Nobody => false,
    };
    is_named && has_last
}

/// Why a leader that its partner has elected must step down. Either node may have been rolled back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Objection {
    /// The witness has elected another leader since.
    Superseded,
    /// The leader may lack committed entries.
    LacksLast,
}

/// Checks the newest record before the leader of `term` appends a paired one.
pub(super) fn objection(
    record: &Record,
    own: NamedProcess,
    term: Term,
    has_last: bool,
) -> Option<Objection> {
    let is_other_solo = matches!(record.holder, Holder::Solo(solo) if solo != own);
    if record.term > term || (record.term == term && is_other_solo) {
        Some(Objection::Superseded)
    } else if has_last {
        None
    } else {
        Some(Objection::LacksLast)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::witness::Last;
    use raft::types::{LogId, NodeId};

    const OWN: NamedProcess = NamedProcess { node: NodeId(1), number: 11 };
    const EARLIER: NamedProcess = NamedProcess { node: NodeId(1), number: 10 };
    const PARTNER: NamedProcess = NamedProcess { node: NodeId(2), number: 20 };

    fn record(term: u64, holder: Holder) -> Record {
        let last = Last { id: LogId::default(), chain: 0 };
        Record { term: Term(term), last, holder, entries: None }
    }

    #[test]
    fn the_witness_votes_for_a_paired_process_or_the_solo_node() {
        for (holder, is_granted) in [
            (Holder::Paired([OWN, PARTNER]), true),
            (Holder::Paired([PARTNER, OWN]), true),
            (Holder::Paired([EARLIER, PARTNER]), false),
            (Holder::Solo(EARLIER), true),
            (Holder::Solo(PARTNER), false),
            (Holder::Nobody, false),
        ] {
            assert_eq!(grants_vote(&record(5, holder), OWN, true), is_granted, "{holder:?}");
            assert!(!grants_vote(&record(5, holder), OWN, false), "{holder:?}");
        }
    }

    #[test]
    fn a_leader_pairs_only_after_an_earlier_record_whose_entry_it_has() {
        use Objection::{LacksLast, Superseded};
        for (term, holder, has_last, expected) in [
            (4, Holder::Solo(PARTNER), true, None),
            (5, Holder::Solo(OWN), true, None),
            (5, Holder::Paired([OWN, PARTNER]), true, None),
            (4, Holder::Solo(PARTNER), false, Some(LacksLast)),
            (5, Holder::Solo(PARTNER), true, Some(Superseded)),
            (5, Holder::Solo(EARLIER), true, Some(Superseded)),
            (6, Holder::Paired([PARTNER, OWN]), true, Some(Superseded)),
            (6, Holder::Nobody, false, Some(Superseded)),
        ] {
            let found = objection(&record(term, holder), OWN, Term(5), has_last);
            assert_eq!(found, expected, "{term}, {holder:?}");
        }
    }
}
