//! Chooses the records whose entries belong to the cluster's log.
//!
//! Unlike the archive, records may have entries that were never committed. Uploads that provably
//! continue each other form a *branch*, which is used or ignored as a whole. Branches are ranked as
//! Raft ranks logs, by the term and then the index of their last entry.
//!
//! | an upload is ignored if | typical cause |
//! |---|---|
//! | its `last` is later than that of its witness's newest record | a late write to a pruned number |
//! | its branch contradicts the archive, or a survivor's committed entries | a copy of the cluster |
//! | its branch contradicts a higher one that is used | a deposed leader, or an older witness |
//! | its branch contradicts a survivor whose log ends in a later term | the same |
//!
//! The last row has an exception. Nodes that were rolled back elect each other in later terms, but commit
//! nothing while they lack the witness's last entry. So if a survivor lacks that entry, its uncommitted
//! entries do not outrank a branch with committed ones.
//!
//! Any other branch replaces a survivor's uncommitted entries where they differ. A branch after a gap
//! stays too, so that the gap is reported.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use archive_engine::layout::Segment;
use engine::recovery_source::SurvivorEnd;
use engine::witness::{Last, Record};
use raft::types::{Index, LogId};

/// A record with entries.
#[derive(Debug)]
pub(crate) struct Upload {
    pub(crate) record: Record,
    pub(crate) segment: Segment,
    /// The `last` of its witness's newest record.
    pub(crate) newest: LogId,
}

#[derive(Clone, Copy)]
pub(crate) struct Survivor<'a> {
    pub(crate) end: SurvivorEnd,
    /// `None` for an entry outside its log.
    pub(crate) chain: &'a dyn Fn(Index) -> Option<u64>,
    /// The latest `last` of any witness.
    pub(crate) witnessed: Option<Last>,
}

impl Survivor<'_> {
    /// Only entries after its commit index count. If an earlier one differs, a copy of the cluster has
    /// recorded it.
    fn lacks_witnessed_entry(self) -> bool {
        self.witnessed.is_some_and(|Last { id, chain }| {
            id.index > self.end.committed.index && (self.chain)(id.index) != Some(chain)
        })
    }
}

/// Whether a segment's next entry continues the entry with this index and chain hash. `None` if the
/// segment cannot be read, for example without its key.
pub(crate) type Continues<'a> = &'a dyn Fn(&Segment, u64, u64) -> Option<bool>;

/// The uploads to use. `named` has the chain hashes that the archive's objects give, by index.
pub(crate) fn choose<'a>(
    uploads: &'a [Upload],
    named: BTreeMap<u64, u64>,
    survivor: Option<Survivor<'a>>,
    continues: Continues<'a>,
) -> Vec<&'a Upload> {
    let confirmed = survivor.map_or(0, |it| it.end.committed.index.0);
    let mut log = ChosenLog { branches: Vec::new(), named, survivor, confirmed };
    for branch in branches(uploads, continues) {
        if !log.contradicts(&branch) {
            log.add(branch);
        }
    }
    log.branches.into_iter().flat_map(|it| it.uploads).collect()
}

/// The highest branch comes first.
fn branches<'a>(uploads: &'a [Upload], continues: Continues<'a>) -> Vec<Branch<'a>> {
    let is_in_sequence = |it: &&Upload| {
        it.record.last.id.term <= it.newest.term && it.record.last.id.index <= it.newest.index
    };
    let mut ranked: Vec<_> = uploads.iter().filter(is_in_sequence).collect();
    ranked.sort_by_key(|it| Reverse((it.record.last.id, it.segment.last)));
    let mut branches = Vec::<Branch<'_>>::new();
    for upload in ranked {
        let Segment { first, last, .. } = upload.segment;
        if let Some(branch) = branches.iter_mut().find(|it| it.continues_upload(upload)) {
            branch.base = branch.base.min(first - 1);
            branch.uploads.push(upload);
        } else {
            let (tip, base) = (upload.record.last.id, first - 1);
            branches.push(Branch { uploads: vec![upload], tip, base, last, continues });
        }
    }
    branches
}

/// Uploads that have the entries after `base`, up to `last`, of one log.
struct Branch<'a> {
    /// The highest comes first.
    uploads: Vec<&'a Upload>,
    /// That log's last known entry. It is after `last` while older entries are being uploaded.
    tip: LogId,
    base: u64,
    last: u64,
    continues: Continues<'a>,
}

impl Branch<'_> {
    /// An upload that has this entry or the next.
    fn upload_at(&self, index: u64) -> Option<&Upload> {
        if !(self.base..=self.last).contains(&index) {
            return None;
        }
        let mut uploads = self.uploads.iter().copied();
        uploads.rfind(|it| (it.segment.first - 1..=it.segment.last).contains(&index))
    }

    /// Whether its log has this chain hash at `index`. `None` if that is not known.
    fn has(&self, index: u64, chain: u64) -> Option<bool> {
        let segment = &self.upload_at(index)?.segment;
        if segment.last == index {
            return Some(segment.chain == chain);
        }
        (self.continues)(segment, index, chain)
    }

    fn continues_upload(&self, Upload { record, segment, .. }: &Upload) -> bool {
        // One leader's uploads come from one log, so they need no key.
        let has_same_writer =
            |it: &Upload| (it.record.term, it.record.holder) == (record.term, record.holder);
        self.upload_at(segment.last).is_some_and(has_same_writer)
            || self.has(segment.last, segment.chain) == Some(true)
    }

    /// Whether it ends in an earlier term than a log that is no longer. Terms never decrease in a log.
    fn is_replaced_by(&self, tip: LogId) -> bool {
        self.tip.term < tip.term && self.tip.index >= tip.index
    }

    /// Whether an upload ends with an entry of its writer's term, which commits it.
    fn has_commit(&self) -> bool {
        self.uploads.iter().any(|Upload { record, segment, .. }| {
            record.last.id == LogId { term: record.term, index: Index(segment.last) }
        })
    }

    /// Compares it with a survivor's entries up to `index`. The last shared index decides.
    fn matches(&self, survivor: Survivor<'_>, index: u64) -> Option<bool> {
        let index = index.min(self.last);
        self.has(index, (survivor.chain)(Index(index))?)
    }

    fn names(&self) -> impl Iterator<Item = (u64, u64)> {
        self.uploads.iter().map(|it| (it.segment.last, it.segment.chain))
    }
}

/// What is known about the cluster's log, given the branches that are chosen so far.
struct ChosenLog<'a> {
    branches: Vec<Branch<'a>>,
    /// The chain hashes in the names of the archive's objects and of those branches' segments.
    named: BTreeMap<u64, u64>,
    survivor: Option<Survivor<'a>>,
    /// The survivor's entries up to here are committed, or one of those branches continues them.
    confirmed: u64,
}

impl<'a> ChosenLog<'a> {
    fn contradicts(&self, branch: &Branch<'_>) -> bool {
        let is_named_otherwise = |(index, own)| self.named.get(&index).is_some_and(|it| *it != own);
        let last_named = self.named.range(branch.base..=branch.last).next_back();
        let (last, chain) = branch.names().next().expect("a branch has an upload");
        let replaces =
            |it: &Branch<'_>| branch.is_replaced_by(it.tip) || it.has(last, chain) == Some(false);
        branch.names().any(is_named_otherwise)
            || last_named.is_some_and(|(index, chain)| branch.has(*index, *chain) == Some(false))
            || self.branches.iter().any(replaces)
            || self.survivor.is_some_and(|it| self.survivor_contradicts(it, branch))
    }

    fn survivor_contradicts(&self, survivor: Survivor<'_>, branch: &Branch<'_>) -> bool {
        let is_outvoted = survivor.lacks_witnessed_entry() && branch.has_commit();
        let last = if is_outvoted { survivor.end.committed } else { survivor.end.last };
        let prevailing = if last.term > branch.tip.term { last.index.0 } else { self.confirmed };
        branch.is_replaced_by(last) || branch.matches(survivor, prevailing) == Some(false)
    }

    fn add(&mut self, branch: Branch<'a>) {
        if let Some(survivor) = self.survivor {
            let candidates = [survivor.end.last.index.0.min(branch.last), branch.base];
            let shared =
                candidates.into_iter().find(|it| branch.matches(survivor, *it) == Some(true));
            self.confirmed = self.confirmed.max(shared.unwrap_or(0));
        }
        self.named.extend(branch.names());
        self.branches.push(branch);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use engine::witness::Holder;
    use raft::types::Term;

    /// The terms of a log's entries, one digit each. The chain hash is the number that they form.
    type Log = &'static str;
    /// The writer's log up to its record's `last`, and the first and last entry of the upload.
    type Written = (Log, usize, usize);

    fn chain(log: &str, index: u64) -> Option<u64> {
        log.get(..usize::try_from(index).unwrap())?.parse().ok()
    }

    fn tip(log: &str) -> LogId {
        LogId { term: Term(log[log.len() - 1..].parse().unwrap()), index: Index(log.len() as u64) }
    }

    fn upload((log, first, last): Written, newest: Log) -> Upload {
        let (first, last, id) = (first as u64, last as u64, tip(log));
        let record = Record {
            term: id.term,
            last: Last { id, chain: log.parse().unwrap() },
            holder: Holder::Nobody,
            entries: Some((Index(first), Index(last))),
        };
        let chain = chain(log, last).unwrap();
        let segment = Segment { first, last, time_ms: 0, chain, name: log.into(), bytes: 0 };
        Upload { record, segment, newest: tip(newest) }
    }

    struct Case {
        why: &'static str,
        archive: Log,
        /// Its log, and its last committed entry.
        survivor: Option<(Log, usize)>,
        /// Each witness's uploads from the newest on, and whether they are used.
        witnesses: &'static [&'static [(Written, bool)]],
        has_key: bool,
    }

    const BASE: Case =
        Case { why: "", archive: "11", survivor: None, witnesses: &[], has_key: true };

    const CASES: &[Case] = &[
        Case {
            why: "a restarted leader uploads an older term's entries again",
            witnesses: &[&[
                (("112223", 5, 6), true),
                (("11222", 2, 4), true),
                (("11222", 3, 5), true),
            ]],
            ..BASE
        },
        Case { why: "a gap stays visible", witnesses: &[&[(("112222", 5, 6), true)]], ..BASE },
        Case {
            why: "a late write is longer than the newest record",
            witnesses: &[&[(("113", 3, 3), true), (("112222", 6, 6), false)]],
            ..BASE
        },
        Case {
            why: "a late write has a later term than the newest record",
            witnesses: &[&[(("11222", 3, 5), true), (("113", 3, 3), false)]],
            ..BASE
        },
        Case {
            why: "a late write overlaps the sequence",
            witnesses: &[&[
                (("113333", 5, 6), true),
                (("1133", 3, 4), true),
                (("11222", 3, 5), false),
            ]],
            ..BASE
        },
        Case {
            why: "a new witness continues the old one",
            witnesses: &[&[(("1122", 3, 4), true)], &[(("112233", 5, 6), true)]],
            ..BASE
        },
        Case {
            why: "a later term beats a longer branch, also beyond its own end",
            witnesses: &[
                &[(("1122222", 7, 7), false), (("11222", 3, 5), false)],
                &[(("113", 3, 3), true)],
            ],
            ..BASE
        },
        Case {
            why: "the archive refutes a copy with a later term",
            archive: "112",
            witnesses: &[
                &[(("11999", 5, 5), false), (("1199", 3, 4), false)],
                &[(("1122", 4, 4), true)],
            ],
            ..BASE
        },
        Case {
            why: "a survivor's committed entries refute a copy with a later term",
            survivor: Some(("112", 3)),
            witnesses: &[&[(("11999", 3, 5), false)], &[(("1122", 4, 4), true)]],
            ..BASE
        },
        Case {
            why: "records replace a survivor's longer tail of an earlier term",
            survivor: Some(("111111", 2)),
            witnesses: &[&[(("1122", 3, 4), true)]],
            ..BASE
        },
        Case {
            why: "a survivor's tail of a later term stays if a witness has recorded it",
            survivor: Some(("11333", 2)),
            witnesses: &[&[(("1122", 3, 4), false)], &[(("1133", 4, 4), true)]],
            ..BASE
        },
        Case {
            why: "a survivor's tail of a later term beats entries that no upload has committed",
            survivor: Some(("11333", 2)),
            witnesses: &[&[(("11222", 3, 4), false)]],
            ..BASE
        },
        Case {
            why: "nodes that were rolled back have committed nothing in their later terms",
            survivor: Some(("1134", 2)),
            witnesses: &[&[(("112222", 6, 6), true), (("11222", 3, 5), true)]],
            ..BASE
        },
        Case {
            why: "a survivor of a later term continues the records",
            survivor: Some(("11223", 2)),
            witnesses: &[&[(("1122", 3, 4), true)]],
            ..BASE
        },
        Case {
            why: "a late write cannot replace a tail that the sequence continues",
            survivor: Some(("111111", 2)),
            witnesses: &[&[(("1111133", 6, 7), true), (("112", 3, 3), false)]],
            ..BASE
        },
        Case {
            why: "without a key, names suffice to compare with a survivor",
            survivor: Some(("113333", 6)),
            witnesses: &[&[
                (("113333", 5, 6), true),
                (("1133", 3, 4), true),
                (("112", 3, 3), false),
            ]],
            has_key: false,
            ..BASE
        },
        Case {
            why: "without a key, a doubtful branch stays, so that the restore asks for the key",
            archive: "112",
            witnesses: &[&[(("11999", 3, 5), true)]],
            has_key: false,
            ..BASE
        },
    ];

    #[test]
    fn only_uploads_of_the_clusters_log_are_used() {
        for Case { why, archive, survivor, witnesses, has_key } in CASES {
            let (uploads, expected): (Vec<_>, Vec<_>) = witnesses
                .iter()
                .flat_map(|all| all.iter().map(|(it, is_used)| (upload(*it, all[0].0.0), *is_used)))
                .unzip();
            let named = BTreeMap::from([(archive.len() as u64, archive.parse().unwrap())]);
            let own_chain = |Index(index)| chain(survivor.as_ref()?.0, index);
            let survivor = survivor.map(|(log, committed)| Survivor {
                end: SurvivorEnd { last: tip(log), committed: tip(&log[..committed]) },
                chain: &own_chain,
                witnessed: uploads
                    .iter()
                    .filter(|it| it.record.last.id == it.newest)
                    .map(|it| it.record.last)
                    .max_by_key(|it| it.id),
            });
            let continues = |segment: &Segment, index, other| {
                has_key.then(|| chain(&segment.name, index) == Some(other))
            };
            let chosen = choose(&uploads, named, survivor, &continues);
            let is_used = |upload: &Upload| chosen.iter().any(|it| std::ptr::eq(*it, upload));
            assert_eq!(Vec::from_iter(uploads.iter().map(is_used)), expected, "{why}");
        }
    }
}
