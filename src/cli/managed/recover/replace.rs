//! Prints the plan, makes every check that can refuse the recovery, and replaces the node's data.

use std::collections::BTreeMap;

use indicatif::ProgressBar;

use super::machine::Machine;
use super::old_members::OldCluster;
use super::{RecoverArgs, authority, callers, report, witness};
use crate::cli::offline::archive_reader::show_progress;
use crate::cli::offline::node_files::bar;
use crate::cli::output::{print, print_warnings};
use crate::exit::Fatal;
use crate::server::managed::conflict;
use crate::server::managed::journal::{Inherited, Journal};
use archive::recovery::{self, Filled, Growth, Inputs, Plan, RecoverySource};
use archive::{Progress, Target};
use credentials::pki::{PrivateKey, Roster};
use raft::types::{ClusterId, Index, LogId, Membership, NodeId};
use replica::node::DataDir;
use replica::node::bootstrap::RecoveredData;
use replica::node::offline::Survey;
use replica::node::offline::restore::{self, Draft};
use service::enrollment::stored_roster;

/// Prints the plan, and carries it out if the operator has confirmed it.
pub(super) fn plan_and_replace(
    args: &RecoverArgs,
    machine: &Machine<'_>,
    dir: &DataDir,
    survivor: Option<&Survey>,
) -> Result<Option<Box<Inherited>>, Fatal> {
    let config = &machine.config;
    let ca_keys = machine.setup.as_ref().map(|setup| authority::surviving_keys(args, setup));
    let ca_keys = ca_keys.transpose()?.unwrap_or_default();
    let identity = args.identity.as_deref().inspect(|path| ctl::show::warn_if_exposed(path));
    let inputs = Inputs {
        config,
        survivor,
        cluster: config.cluster.id.parse::<ClusterId>().ok(),
        url: args.archive_url(),
        identity: (identity.unwrap_or(&config.backup.identity), "--identity"),
        target: args.target(),
        is_rehearsal: args.rehearse,
    };
    let progress = &bar(0, "restoring");
    let show = &|event| show_progress(progress, event);
    let plan = plan(inputs, show)?;
    let callers =
        if args.stops_old_members() { callers::newer_members(machine)? } else { BTreeMap::new() };
    let mut recovery = Recovery { args, machine, plan, ca_keys, callers, progress, show };
    recovery.print_plan()?;
    if !args.is_confirmed() {
        return recovery.preview(dir).map(|()| None);
    }
    let (restored, inherited) =
        restore::recover(dir, &machine.alone(), |draft| recovery.prepare(draft))?;
    if let Some(quarantine) = restored.quarantine {
        print(&format!("The old database is in {}.\n", files::shell_word(&quarantine)))?;
    }
    Ok(inherited)
}

fn plan<'a>(inputs: Inputs<'a>, show: &'a dyn Fn(Progress)) -> Result<Plan<'a>, Fatal> {
    recovery::plan(inputs, show).map_err(|error| report::explain(error, inputs.survivor.is_some()))
}

struct Recovery<'a> {
    args: &'a RecoverArgs,
    machine: &'a Machine<'a>,
    plan: Plan<'a>,
    ca_keys: Vec<PrivateKey>,
    /// The result of [`callers::newer_members`].
    callers: BTreeMap<NodeId, String>,
    progress: &'a ProgressBar,
    show: &'a dyn Fn(Progress),
}

/// The old cluster's members, according to its newest state.
struct Members {
    membership: Membership,
    roster: Option<Roster>,
}

impl<'a> Recovery<'a> {
    fn print_plan(&self) -> Result<(), Fatal> {
        let Self { args, machine, plan, ca_keys, .. } = self;
        report::sources(plan)?;
        let name = plan.archive.as_ref().and_then(|it| it.summary.name.as_ref());
        if let Some(name) = name.filter(|name| **name != machine.config.cluster.name) {
            return Err(conflict(format!(
                "a successor keeps the cluster's name; pass a --config with cluster.name = {name:?}"
            )));
        }
        if args.rehearse {
            return report::rehearsal(machine.setup.is_some(), !ca_keys.is_empty());
        }
        if let Some((url, previous)) = plan.moved_url() {
            report::row("backups", &format!("continue at {url}, instead of {previous}"))?;
        }
        if let Some(Survey { identity, membership, view, .. }) = plan.inputs.survivor {
            let members = Members { membership: membership.clone(), roster: stored_roster(view) };
            report::rows(&self.check_members(identity.cluster, &members)?)?;
            if membership.witness.is_some() && plan.archive.is_none() {
                let lost = "writes that only the other node and the witness have will be lost";
                report::row("warning", &format!("without the archive, {lost}"))?;
            }
            if plan.source == RecoverySource::Survivor {
                self.inherit(members.roster)?;
            }
        } else if !args.is_confirmed() {
            report::row("members", "will be contacted once the archive is restored")?;
        }
        match machine.setup {
            Some(_) => report::authority(!ca_keys.is_empty(), args.new_ca),
            None => report::row("warning", "lost machines that return are a second cluster"),
        }
    }

    /// Only the restored data shows which access going back withdraws.
    fn preview(&self, dir: &DataDir) -> Result<(), Fatal> {
        if self.args.target() == Target::Latest {
            return self
                .plan
                .restore_note()
                .map_or(Ok(()), |it| report::access(it.details.access.lines()));
        }
        restore::preview(dir, &self.machine.alone(), |draft| {
            let filled = self.fill(draft)?;
            report::restored(&self.plan, filled.point, draft)
        })
    }

    /// Everything before the data is replaced.
    fn prepare(&mut self, draft: &mut Draft) -> Result<Option<Box<Inherited>>, Fatal> {
        let mut filled = self.fill(draft)?;
        // A wrong --ca-dir need not wait for the archive.
        self.inherit(filled.inspected.roster.clone())?;
        if self.has_archive_grown(&filled)? {
            filled = self.fill_again(plan(self.plan.inputs, self.show)?, draft)?;
        }
        report::restored(&self.plan, filled.point, draft)?;
        self.check_old_cluster(&filled)?;
        if self.args.stops_old_members()
            && let Some(id) = witness::id(&self.plan, filled.inspected.membership.witness)
        {
            // This can still refuse, and a refusal must not stop the old cluster.
            self.inherit(filled.inspected.roster.clone())?;
            witness::revoke(&self.plan, id, self.args.archive_is_catching_up)?;
            // A solo leader may have acknowledged writes until then.
            let newer = plan(self.plan.inputs, self.show)?;
            let end = |it: &Plan<'_>| (it.latest.index, it.last_entry(), it.source);
            if end(&newer) != end(&self.plan) {
                filled = self.fill_again(newer, draft)?;
                report::restored(&self.plan, filled.point, draft)?;
            }
        }
        self.approve(filled)
    }

    fn fill_again(&mut self, newer: Plan<'a>, draft: &mut Draft) -> Result<Filled<Members>, Fatal> {
        print("The archive has grown, so the recovery reads it again.\n")?;
        self.plan = newer;
        report::sources(&self.plan)?;
        self.fill(draft)
    }

    fn fill(&self, draft: &mut Draft) -> Result<Filled<Members>, Fatal> {
        let listed = self.machine.config.cluster.peers.iter();
        let listed = Membership::of(listed.map(|it| (NodeId(it.id), it.url.clone())).collect());
        let filled = self.plan.fill(draft, |view| Members {
            membership: view.membership().unwrap_or_else(|| listed.clone()),
            roster: stored_roster(view),
        });
        self.progress.finish_and_clear();
        Ok(filled?)
    }

    /// Whether there is more to recover. Fails if the old cluster keeps uploading.
    fn has_archive_grown(&self, filled: &Filled<Members>) -> Result<bool, Fatal> {
        let is_exempt = self.args.rehearse || self.args.archive_is_catching_up;
        let Some(found) = self.plan.watched_archive().filter(|_| !is_exempt) else {
            return Ok(false);
        };
        ctl::show::aside("watching the archive for uploads of the old cluster");
        let growth = found.watch(filled.interval)?;
        if growth == Growth::Continues {
            let cause =
                format!("{} is still growing, so the cluster seems to be running", found.url());
            if !self.args.new_ca {
                return Err(Fatal::failure(format!(
                    "{cause}; restore the network, or stop its nodes. If the archive is a replica \
                     that is still being copied, wait for that, or pass --archive-is-catching-up. \
                     To test a recovery, pass --rehearse"
                )));
            }
            print_warnings(&[format!("{cause}; its later writes will be lost")]);
        }
        Ok(growth != Growth::None && self.plan.archive.is_some())
    }

    /// The members are asked again, because the archive may name others, and a restore takes long
    /// enough for machines to return.
    fn check_old_cluster(&self, filled: &Filled<Members>) -> Result<(), Fatal> {
        if self.args.rehearse {
            return self.check_own_address(&filled.inspected);
        }
        let rows = self.check_members(filled.cluster, &filled.inspected)?;
        if self.plan.inputs.survivor.is_none() {
            report::rows(&rows)?;
        }
        Ok(())
    }

    /// Begins the journal, from which a repeated command continues.
    fn approve(
        &self,
        Filled { cluster, point, inspected: members, .. }: Filled<Members>,
    ) -> Result<Option<Box<Inherited>>, Fatal> {
        let is_rehearsal = self.args.rehearse;
        let from = cluster.to_string();
        let inherited = self.inherit(members.roster)?.map(|mut inherited| {
            // After `mmapd restore`, the roster is still that of the original.
            let restored = self.plan.restore_note().map(|it| it.revision);
            inherited.last_entry =
                if inherited.roster.cluster == from { Some(point.index) } else { restored };
            if is_rehearsal {
                inherited.ca_key.clear();
            }
            Box::new(inherited)
        });
        if let Some(setup) = &self.machine.setup {
            authority::keep_old_files(setup, &from)?;
            setup.rollback().cancel();
        }
        Journal::Begun { from, inherited: inherited.clone(), is_rehearsal }
            .write(&self.machine.config)?;
        Ok(inherited)
    }

    /// Without a new CA, nothing else would keep the copy's clients and members from the original.
    fn check_own_address(&self, members: &Members) -> Result<(), Fatal> {
        let url = &self.machine.config.node.advertise;
        if self.machine.setup.is_none() && members.membership.addresses.values().any(|it| it == url)
        {
            return Err(conflict(format!(
                "the copy would advertise {url}, which is a member's address; remove cluster.peers \
                 from --config, and set another node.advertise"
            )));
        }
        Ok(())
    }

    fn check_members(
        &self,
        cluster: ClusterId,
        members: &Members,
    ) -> Result<Vec<report::Row>, Fatal> {
        let Plan { inputs: Inputs { survivor, .. }, source, latest, .. } = self.plan;
        let chosen = survivor.filter(|_| source == RecoverySource::Survivor);
        let archived = LogId { index: Index(latest.index), ..LogId::default() };
        let data = RecoveredData {
            membership: members.membership.clone(),
            survivor: survivor.map(|it| it.identity.node),
            last: chosen.map_or(archived, |it| it.last),
            committed: chosen.map_or(archived, |it| it.committed).index,
        };
        let mut old = OldCluster::new(cluster.to_string(), data);
        if let Some((setup, stored)) = self.machine.setup.as_ref().zip(members.roster.as_ref()) {
            old.add_enrolled(&setup.tls, stored, &self.callers)?;
        }
        old.check(self.machine.credentials.as_ref())
    }

    fn inherit(&self, roster: Option<Roster>) -> Result<Option<Inherited>, Fatal> {
        let Machine { setup, config, .. } = self.machine;
        match (setup, roster) {
            (Some(setup), roster) => authority::inherit(setup, roster, &self.ca_keys).map(Some),
            (None, Some(_)) if self.plan.inputs.survivor.is_none() && !config.tls.is_on() => {
                Err(conflict("`mmapd init` created this cluster; pass this machine's --advertise"))
            }
            (None, _) => Ok(None),
        }
    }
}
