//! Opens a node's files, and makes log and database agree before anything else runs.
//!
//! After a crash the two may differ. Each case has one correct answer:
//!
//! | found | meaning | answer |
//! |---|---|---|
//! | the database is behind the log | the normal case | apply the missing entries again |
//! | the database is at a pending install | crash between rename and log reset | finish the reset |
//! | a pending install, and an older database | crash before the rename | drop the pending install |
//! | the database is ahead of the log, or on another branch | the log lost durable entries | continue after the database, and note the loss (amnesia) |
//! | the log begins after the database | the database lost durable entries | wait for a snapshot |
//! | the database is corrupt | | move it away, which leads to one of the cases above |
//!
//! The last three need other nodes that have what was lost. A single node refuses to start in these
//! cases, unless its log still reaches back to the first entry.

use std::collections::BTreeMap;
use std::sync::Arc;

use raft::Raft;
use raft::config::{Config, Restored};
use raft::message::EntryRun;
use raft::types::{EntryKind, Index, LogId, Membership, NodeId, Rules};
use store::db::defrag::defrag_path;
use store::db::quarantine::{quarantine_file, replacement_path};
use store::db::{discard, unfinished};
use store::disk::parent;
use store::log::frame::Verified;
use store::log::is_log_file;
use store::{
    Db, DbOptions, Disk, Identity, Log, LogOptions, NotedMembers, PendingInstall, Recovered,
    StoreError,
};
use wire::Address;

/// Where the files are, and which node they should belong to.
#[derive(Clone, Debug)]
pub struct OpenOptions {
    /// The identity of this node. `cluster` and `incarnation` are used only if there are no files
    /// yet.
    pub fresh: Identity,
    /// The members of a new cluster.
    pub members: BTreeMap<NodeId, String>,
    /// The members that a running cluster sent when this node joined it; `None` if this node
    /// bootstrapped its cluster.
    pub joined: Option<Membership>,
    pub log: LogOptions,
    pub db: DbOptions,
    pub raft: Config,
    /// The newest rules that this binary knows. The simulator also runs older binaries.
    pub rules: Rules,
}

/// The parts of a node, consistent with each other.
#[derive(Debug)]
pub struct Parts {
    /// The identity of this node.
    pub us: Address,
    /// The protocol with its restored state.
    pub raft: Raft,
    pub log: Log,
    pub db: Db,
    pub disk: Arc<dyn Disk>,
    /// What was wrong with the database, if it was corrupt and is being rebuilt.
    pub lost: Option<String>,
}

/// Opens the files of a node.
///
/// # Errors
/// Those of the store. `Foreign`: the files belong to another node. `Corrupt`: they are corrupt, or
/// log and database contradict each other.
pub fn open(disk: Arc<dyn Disk>, options: OpenOptions) -> Result<(Parts, Recovered), StoreError> {
    let OpenOptions { fresh, members, joined, log, db, mut raft, rules } = options;
    let log_dir = log.dir.clone();
    let db_path = db.path.clone();
    disk.make_dir(&parent(&db_path))?;
    disk.make_dir(&log_dir)?;
    // As in the log, this makes sure that a later crash does not undo a rename.
    disk.sync_dir(&parent(&db_path))?;
    let has_db = disk.exists(&db_path)?;
    let has_log = disk.list(&log_dir)?.iter().any(|name| is_log_file(name));
    if has_db && !has_log {
        return Err(corrupt(
            &log_dir,
            "is empty although the database is not: mount its volume if it has one of its own",
        ));
    }
    let initial = joined.unwrap_or_else(|| Membership::of(members));
    // Only a leader repairs a log, so learners are no help.
    let has_other_voter = |noted: &NotedMembers| {
        membership_of(&noted.membership, &initial).voters.iter().any(|id| *id != fresh.node)
    };
    let (mut log, mut recovered) =
        Log::open_as_member(disk.clone(), log, fresh.node, || fresh, has_other_voter)?;
    let noted = log.members().map(|noted| membership_of(&noted.membership, &initial));
    let alone = noted.as_ref().unwrap_or(&initial).members().len() < 2;
    let asked = log.rules().last_key_value().map_or(Rules::FIRST, |(_, newest)| *newest);
    refuse_newer(asked, rules, log_dir.display())?;
    let (db, lost) = open_db(&disk, db, &recovered, asked, alone)?;
    refuse_newer(db.promised(), rules, db_path.display())?;
    let (base_membership, as_of) = base_members(&log, &recovered, &db, &initial);
    let alone = alone && base_membership.members().len() < 2;
    agree(&mut log, &mut recovered, &db, &log_dir, alone)?;
    for draft in [unfinished, defrag_path, replacement_path] {
        discard(&*disk, &draft(&db_path))?;
    }

    let state = db.state();
    log.note_members(state.applied, &state.membership)?;
    let configs = recovered
        .configs
        .iter()
        .filter(|(index, _)| *index > as_of)
        .map(|(index, payload)| Some((*index, wire::decode_membership(payload).ok()?)))
        .collect::<Option<Vec<_>>>()
        .ok_or_else(|| corrupt(&log_dir, "holds a configuration that cannot be read"))?;
    // Corrupt entries must be fetched from other nodes before anything from them on counts as
    // committed.
    let whole = recovered.damaged.first().map_or(recovered.last.index, |(first, _)| first.prev());
    let Identity { cluster, node, incarnation } = recovered.identity;
    let restored = Restored {
        hard_state: log.hard_state(),
        amnesia: log.amnesia(),
        base: recovered.base,
        base_membership,
        runs: recovered.runs.clone(),
        last: recovered.last,
        configs,
        applied: state.applied.index,
        commit: recovered.commit.min(whole),
    };
    raft.incarnation = Some(incarnation);
    let us = Address { cluster, node, incarnation, rules };
    let raft = Raft::new(raft, restored);
    Ok((Parts { us, raft, log, db, disk, lost }, recovered))
}

/// The members as of some entry, and the index of that entry. Normally the database names them. A
/// new database, made in place of a lost one, does not. Then they come from the log if it reaches
/// back to the first entry, and otherwise from the hard state. The initial members in the settings
/// may have been replaced long ago.
fn base_members(
    log: &Log,
    recovered: &Recovered,
    db: &Db,
    initial: &Membership,
) -> (Membership, Index) {
    let applied = db.state().applied.index;
    let stored = &db.state().membership;
    match log.members() {
        Some(noted) if applied < recovered.base.index => {
            (membership_of(&noted.membership, initial), noted.at.index)
        }
        Some(_) | None => (membership_of(stored, initial), applied),
    }
}

/// Rejects files that need newer rules than this binary knows. It would compute another state from
/// the same entries.
pub fn refuse_newer(
    asked: Rules,
    known: Rules,
    what: impl std::fmt::Display,
) -> Result<(), StoreError> {
    if asked <= known {
        return Ok(());
    }
    let why = format!("it uses feature version {asked}, but this binary supports {known}");
    Err(StoreError::Outdated { what: what.to_string(), why })
}

/// Opens the database. A corrupt one is moved away if its content is available elsewhere: on other
/// nodes, or in a log that reaches back to the first entry.
fn open_db(
    disk: &Arc<dyn Disk>,
    options: DbOptions,
    recovered: &Recovered,
    asked: Rules,
    alone: bool,
) -> Result<(Db, Option<String>), StoreError> {
    match Db::open_beside(disk.clone(), options.clone(), recovered.identity, asked) {
        Ok(db) => Ok((db, None)),
        Err(error @ StoreError::Corrupt { .. }) => {
            if alone && recovered.base.index > Index(0) {
                return Err(error);
            }
            let kept_in = quarantine_file(&**disk, &options.path)?;
            let db = Db::open_beside(disk.clone(), options, recovered.identity, asked)?;
            Ok((db, Some(format!("{error}; it is kept in {}", kept_in.display()))))
        }
        Err(error) => Err(error),
    }
}

/// Carries out the table at the top of this module.
fn agree(
    log: &mut Log,
    recovered: &mut Recovered,
    db: &Db,
    dir: &std::path::Path,
    alone: bool,
) -> Result<(), StoreError> {
    let applied = db.state().applied;
    let chain = db.state().chain;
    if let Some(pending) = recovered.pending_install.take() {
        if pending.last == applied {
            let held = log.reader().term_at(applied.index) == Some(applied.term)
                || recovered.base == applied;
            if !held {
                begin_after(log, recovered, applied, chain)?;
            }
        }
        log.end_install()?;
    }
    // An applied entry is committed. If the log contradicts it, the log has lost the entries that
    // replaced the older ones.
    let held = if applied.index == recovered.base.index {
        Some(recovered.base.term)
    } else {
        log.reader().term_at(applied.index)
    };
    let other_branch = applied.index >= recovered.base.index && held != Some(applied.term);
    if other_branch && alone {
        return Err(corrupt(
            dir,
            &format!(
                "ends at entry {} although the database holds entry {applied}: durable entries \
                 are lost",
                recovered.last
            ),
        ));
    }
    if other_branch {
        // The applied entries are safe in the database, but later ones may be lost. If recovery has
        // noted a loss, it knows better which one was the last.
        if log.amnesia().is_none() {
            log.begin_amnesia()?;
        }
        log.begin_install(PendingInstall { last: applied, chain })?;
        begin_after(log, recovered, applied, chain)?;
        log.end_install()?;
    }
    if applied.index < recovered.base.index && alone {
        return Err(corrupt(
            dir,
            &format!(
                "begins after entry {} although the database ends at {applied}: the database \
                 lost durable data",
                recovered.base
            ),
        ));
    }
    Ok(())
}

/// Resets the log so that it begins after an entry that the database has applied.
fn begin_after(
    log: &mut Log,
    recovered: &mut Recovered,
    applied: LogId,
    chain: u64,
) -> Result<(), StoreError> {
    log.reset(applied, chain)?;
    recovered.base = applied;
    recovered.base_chain = chain;
    recovered.last = applied;
    recovered.runs.clear();
    recovered.configs.clear();
    Ok(())
}

fn corrupt(file: &std::path::Path, why: &str) -> StoreError {
    StoreError::Corrupt {
        file: file.display().to_string(),
        what: "log",
        offset: 0,
        why: why.to_owned(),
    }
}

/// Decodes the configuration stored with a state. Returns `or` if there is none, as in a database
/// that has not applied a configuration entry.
#[must_use]
pub fn membership_of(stored: &[u8], or: &Membership) -> Membership {
    wire::decode_membership(stored).unwrap_or_else(|_| or.clone())
}

/// Describes received frames for the protocol: indexes, terms and configurations, but no payloads.
/// Returns `None` if they do not follow `prev`, or if a configuration is malformed.
#[must_use]
pub(super) fn describe(prev: LogId, frames: &Verified<'_>) -> Option<EntryRun> {
    let mut run = EntryRun { last: prev.index, ..EntryRun::default() };
    let mut term = None;
    for entry in frames.frames() {
        if entry.id.index != run.last.next() || entry.id.term < prev.term {
            return None;
        }
        if term != Some(entry.id.term) {
            term = Some(entry.id.term);
            run.terms.push(entry.id);
        }
        if entry.kind == EntryKind::Config {
            let membership = wire::decode_membership(entry.payload).ok()?;
            run.configs.push((entry.id.index, membership));
        }
        run.last = entry.id.index;
    }
    Some(run)
}

/// The members of the settings, with typed ids.
#[must_use]
pub fn node_ids(members: &BTreeMap<u64, String>) -> BTreeMap<NodeId, String> {
    members.iter().map(|(id, url)| (NodeId(*id), url.clone())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft::message::IoToken;
    use raft::types::{ClusterId, Term};
    use store::Shrink;
    use store::disk::FileKind;
    use testing::SimDisk;

    fn options() -> OpenOptions {
        let node = NodeId(1);
        let members = [(node, "http://a:1".to_owned()), (NodeId(2), "http://b:1".to_owned())];
        OpenOptions {
            fresh: Identity { cluster: ClusterId(7), node, incarnation: 3 },
            members: members.into(),
            joined: None,
            log: LogOptions { dir: "/log".into(), segment_bytes: 64 << 10, repairable: true },
            db: DbOptions {
                path: "/db".into(),
                map_max: 64 << 20,
                patch_from: 0,
                grow_step: 1 << 20,
                shrink: Shrink::default(),
            },
            raft: Config::new(node, 1),
            rules: state::RULES,
        }
    }

    fn at(term: u64, index: u64) -> LogId {
        LogId { term: Term(term), index: Index(index) }
    }

    /// The log lost the entries that had replaced an older one, and the older one reappeared. The
    /// database is right (seed 2342 of the simulator of 2026-11-23).
    #[test]
    fn a_database_of_another_branch_than_a_damaged_log_wins() {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new(1));
        let (mut parts, _) = open(disk.clone(), options()).expect("it opens");
        for index in 1..=3 {
            parts.log.stage_own(at(1, index), EntryKind::Noop, &[], 0);
        }
        let job = parts.log.write(IoToken(1)).expect("it writes").expect("something is staged");
        parts.log.synced(job.run().expect("it syncs"));
        let mut txn = parts.db.begin();
        (txn.state_mut().applied, txn.state_mut().chain) = (at(2, 2), 99);
        txn.commit().expect("it commits");
        let job = parts.db.begin_checkpoint().expect("it begins").expect("something changed");
        parts.db.finish_checkpoint(job.run().expect("it runs")).expect("it ends");
        drop(parts);

        let (parts, recovered) = open(disk, options()).expect("it opens again");
        assert_eq!((recovered.base, recovered.last), (at(2, 2), at(2, 2)));
        assert_eq!(parts.log.chain_at(Index(2)), Some(99), "what follows continues from it");
        assert!(parts.raft.is_amnesiac(), "who knows what came after it");
    }

    #[test]
    fn a_node_that_began_alone_keeps_a_corrupt_log_for_repair_once_another_node_votes() {
        const PAYLOAD: &[u8] = b"an acknowledged write";
        let first_node = || {
            let mut options = options();
            options.members.remove(&NodeId(2));
            options.log.repairable = false;
            options
        };
        let reopen_with = |members: Membership| {
            let disk = Arc::new(SimDisk::new(1));
            let (mut parts, _) = open(disk.clone(), first_node()).expect("it opens");
            for (index, payload) in [(1, PAYLOAD), (2, b"next")] {
                parts.log.stage_own(at(1, index), EntryKind::Command, payload, 0);
                let job = parts.log.write(IoToken(index)).expect("it writes").expect("staged");
                parts.log.synced(job.run().expect("it syncs"));
            }
            parts.log.note_members(at(1, 1), &wire::encode_membership(&members)).expect("a save");
            drop(parts);
            let path = std::path::Path::new("/log/0000000000000000.seg");
            let offset = disk.contents(path).windows(PAYLOAD.len()).position(|it| it == PAYLOAD);
            let file =
                disk.open(path, FileKind::Log, 64 << 10).expect("a disk").expect("a segment");
            file.write_at(offset.expect("the entry") as u64, b"corrupt").expect("a write");
            drop(file);
            open(disk, first_node()).map(|(_, recovered)| recovered.damaged)
        };
        let two_voters = Membership::of(options().members);
        assert_eq!(reopen_with(two_voters.clone()).expect("it opens"), [(Index(1), Index(1))]);
        let with_learner =
            Membership { voters: vec![NodeId(1)], learners: vec![NodeId(2)], ..two_voters };
        assert!(matches!(reopen_with(with_learner), Err(StoreError::Corrupt { .. })));
    }

    /// Settings are written once and copied. A member may have moved or been replaced since.
    #[test]
    fn addresses_in_the_log_win_over_those_of_the_settings() {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new(1));
        let (mut parts, _) = open(disk.clone(), options()).expect("it opens");
        let mut noted = Membership::of(options().members);
        noted.addresses.insert(NodeId(2), "http://moved:1".into());
        let payload = wire::encode_membership(&noted);
        parts.log.stage_own(at(1, 1), EntryKind::Config, &payload, 0);
        let job = parts.log.write(IoToken(1)).expect("it writes").expect("something is staged");
        parts.log.synced(job.run().expect("it syncs"));
        drop(parts);

        let mut other = options();
        other.members.insert(NodeId(3), "http://new:3".into());
        let (parts, _) = open(disk, other).expect("it opens again");
        assert_eq!(*parts.raft.membership(), noted);
    }
}
