//! Checks data whose feature version is older than that of the previous release. The first leader of
//! this release raises it, so a rolling upgrade and a rollback are impossible.

use crate::exit::{Exit, Fatal};
use raft::types::{Membership, Rules};
use replica::node::{WAYS_TO_UPGRADE, membership_of, node_ids};
use settings::Config;
use state::PREVIOUS_RULES;
use store::Peeked;

/// The node's database, if it is that old. One that was restored and has applied no entry since does
/// not count: it has no older members, and its backup is the way back.
fn old_database(config: &Config) -> Option<Peeked> {
    let found = store::peek_database(&config.storage.db)?;
    let applied = found.state.applied.index.0;
    let is_restored = applied > 0 && applied == found.state.compact_revision;
    (found.promised < PREVIOUS_RULES && !is_restored).then_some(found)
}

/// Rejects a hold that could not keep its promise. Version 1 is also that of a new database.
pub(super) fn check_hold(config: &Config) -> Result<(), Fatal> {
    let is_held = |it: &Peeked| config.cluster.hold_upgrade && it.promised > Rules::FIRST;
    let Some(Peeked { promised, .. }) = old_database(config).filter(is_held) else { return Ok(()) };
    let message = format!(
        "cluster.hold_upgrade: this data has feature version {promised}, and this release needs \
         {PREVIOUS_RULES}, so it could not be rolled back. Nothing was changed: {WAYS_TO_UPGRADE}"
    );
    Err(Fatal { exit: Exit::Config, message })
}

/// For `--check-config`, which operators run before they restart the first member.
pub(super) fn warning(config: &Config) -> Option<String> {
    let Peeked { promised, state, .. } = old_database(config)?;
    let members = membership_of(&state.membership, &Membership::of(node_ids(&config.members())));
    let is_new = promised == Rules::FIRST && state.applied.index.0 == 0;
    (!is_new && members.members().len() > 1).then(|| {
        format!(
            "this data has feature version {promised}, and a rolling upgrade to this release needs \
             {PREVIOUS_RULES}: {WAYS_TO_UPGRADE}"
        )
    })
}
