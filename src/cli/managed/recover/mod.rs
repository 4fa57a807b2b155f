//! `mmapd recover`: creates the successor of a cluster that has lost its majority, or all its nodes.
//!
//! It plans, restores the newer of the survivor and the archive beside the old data, and replaces that
//! data. Then it gives the node its credentials, as `init` does. Every refusal comes before the
//! replacement, and after it a repeated command continues from the [`Journal`].

mod args;
mod authority;
mod machine;
mod old_members;
mod report;

use super::first_member::{check_alone, start_alone};
use crate::cli::offline::archive_reader::show_progress;
use crate::cli::offline::node_files::bar;
use crate::cli::offline::rollback::Rollback;
use crate::cli::output::print;
use crate::exit::Fatal;
use crate::server::managed::journal::{Inherited, Journal};
use crate::server::managed::{block_on, conflict};
use archive::Target;
use archive::recovery::{self, Inputs, Plan, RecoverySource};
use credentials::pki::PrivateKey;
use machine::Machine;
use old_members::OldCluster;
use raft::types::{Index, LogId, Membership, NodeId};
use replica::node::bootstrap::RecoveredData;
use replica::node::offline::restore::{self, Draft, RestoreError};
use replica::node::offline::{Files, Survey};
use replica::node::{self, DataDir, Handle, node_ids};
use report::Recovered;
use service::enrollment::stored_roster;
use settings::{Config, Sources};
use state::View;
use store::StoreError;

pub(in crate::cli) use args::RecoverArgs;

/// Returns the node's settings if this process should run it.
pub(in crate::cli) fn recover(args: &RecoverArgs) -> Result<Option<Sources>, Fatal> {
    if args.systemd {
        return args.run_as_service().map(|()| None);
    }
    let setup_args = machine::setup_args(args)?;
    let machine = Machine::open(args, setup_args.as_ref())?;
    let config = &machine.config;
    let mut rollback = Rollback::default();
    rollback.add_locks(&config.storage);
    let dir = node::lock(config)?;
    machine.check_port()?;
    dir.finish()?;

    let survivor = survey(&dir, config)?;
    let journal = Journal::read(config)?;
    // After a recovery, the config file names the old cluster until it is rewritten or edited.
    if let Some(survivor) = survivor.as_ref().filter(|_| journal.is_none()) {
        node::check_cluster_id(survivor.identity.cluster, config)?;
    }
    // A recovered cluster that has gained voters can lose its majority again.
    let is_only_voter = survivor.as_ref().is_some_and(|it| it.voters == [it.identity.node]);
    let inherited = match journal.filter(|_| is_only_voter) {
        Some(Journal::Finished { cluster }) => {
            print(&format!(
                "This node is already recovered, as cluster {cluster}. To recover that cluster from \
                 its archive, use an empty directory with --from.\n"
            ))?;
            return Ok(machine.sources(args, &cluster));
        }
        Some(Journal::Begun { inherited, .. }) => {
            print("An interrupted recovery has already replaced the data.\n")?;
            inherited
        }
        None => plan_and_replace(args, &machine, &dir, survivor.as_ref())?,
    };
    if !args.majority_is_lost {
        print("Nothing was changed. To recover, repeat the command with --majority-is-lost.\n")?;
        return Ok(None);
    }
    rollback.cancel();
    drop((survivor, dir));
    let cluster = finish(&machine, inherited.as_deref()).map_err(|Fatal { exit, message }| {
        Fatal { exit, message: format!("{message}; repeat the command to finish the recovery") }
    })?;
    Ok(machine.sources(args, &cluster))
}

fn survey(dir: &DataDir, config: &Config) -> Result<Option<Survey>, Fatal> {
    if !dir.has_data()? {
        return Ok(None);
    }
    match Files::within(dir).survey(&node_ids(&config.members()), config.storage.map_max) {
        Ok(survey) if survey.identity.node.0 != config.node.id => Err(conflict(format!(
            "the data belongs to node {}, but node.id is {}; pass that node's --config",
            survey.identity.node.0, config.node.id
        ))),
        Ok(survey) => Ok(Some(survey)),
        Err(error @ StoreError::Corrupt { .. }) => {
            let Fatal { exit, message } = error.into();
            let remedy = "To recover only from the archive, use an empty directory with --from, \
                          and this node's tls directory as --ca-dir";
            Err(Fatal { exit, message: format!("{message}. {remedy}") })
        }
        Err(error) => Err(error.into()),
    }
}

/// Prints the plan, and carries it out if the operator has confirmed it.
fn plan_and_replace(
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
        cluster: u128::from_str_radix(&config.cluster.id, 16).ok(),
        url: args.archive_url(),
        identity: (identity.unwrap_or(&config.backup.identity), "--identity"),
        target: Target::Latest,
    };
    let progress = bar(0, "restoring");
    let show = |event| show_progress(&progress, event);
    let plan =
        recovery::plan(inputs, &show).map_err(|it| report::explain(it, survivor.is_some()))?;
    let recovery = Recovery { machine, plan, ca_keys };
    recovery.print_plan(args)?;
    if !args.majority_is_lost {
        return Ok(None);
    }
    let (restored, inherited) = restore::recover(dir, &machine.alone(), |draft| {
        let filled = recovery.plan.fill(draft);
        progress.finish_and_clear();
        filled?;
        recovery.approve(draft)
    })?;
    if let Some(quarantine) = restored.quarantine {
        print(&format!("The old database is in {}.\n", files::shell_word(&quarantine)))?;
    }
    Ok(inherited)
}

struct Recovery<'a> {
    machine: &'a Machine<'a>,
    plan: Plan<'a>,
    ca_keys: Vec<PrivateKey>,
}

impl Recovery<'_> {
    fn print_plan(&self, args: &RecoverArgs) -> Result<(), Fatal> {
        let Self { machine, plan, ca_keys } = self;
        report::sources(plan)?;
        let name = plan.archive.as_ref().and_then(|it| it.cluster_name.as_ref());
        if let Some(name) = name.filter(|name| **name != machine.config.cluster.name) {
            return Err(conflict(format!(
                "a successor keeps the cluster's name; pass a --config with cluster.name = {name:?}"
            )));
        }
        if let Some(Survey { identity, membership, view, .. }) = plan.survivor {
            let members = self.check_members(identity.cluster, membership.clone(), view)?;
            members.iter().try_for_each(|it| report::row("member", it))?;
            if plan.source == RecoverySource::Survivor {
                self.inherit(view)?;
            }
        } else if !args.majority_is_lost {
            report::row("members", "will be contacted once the archive is restored")?;
        }
        match machine.setup {
            Some(_) => report::authority(!ca_keys.is_empty(), args.new_ca),
            None => report::row("warning", "lost machines that return are a second cluster"),
        }
    }

    /// The last step before the data is replaced. The members are asked again, because the archive
    /// may name others, and a restore takes long enough for machines to return.
    fn approve(&self, draft: &Draft) -> Result<Option<Box<Inherited>>, Fatal> {
        let db = draft.open()?;
        let view = View::new(db.published().snapshot());
        let inherited = self.inherit(&view)?;
        let listed = self.machine.config.cluster.peers.iter();
        let listed = Membership::of(listed.map(|it| (NodeId(it.id), it.url.clone())).collect());
        let membership = view.membership().unwrap_or(listed);
        let members = self.check_members(draft.source, membership, &view)?;
        if self.plan.survivor.is_none() {
            members.iter().try_for_each(|it| report::row("member", it))?;
        }
        let from = format!("{:032x}", draft.source);
        if let Some(setup) = &self.machine.setup {
            authority::keep_old_files(setup, &from)?;
            setup.rollback().cancel();
        }
        Journal::Begun { from, inherited: inherited.clone() }.write(&self.machine.config)?;
        Ok(inherited)
    }

    fn check_members(
        &self,
        cluster: u128,
        membership: Membership,
        view: &View,
    ) -> Result<Vec<String>, Fatal> {
        let Plan { survivor, source, .. } = self.plan;
        let chosen = survivor.filter(|_| source == RecoverySource::Survivor);
        let archived = LogId { index: Index(self.plan.latest().index), ..LogId::default() };
        let roster = self.machine.setup.as_ref().and_then(|_| stored_roster(view));
        let data = RecoveredData {
            membership,
            survivor: survivor.map(|it| it.identity.node),
            last: chosen.map_or(archived, |it| it.last),
            committed: chosen.map_or(archived, |it| it.committed).index,
        };
        let old = OldCluster { id: format!("{cluster:032x}"), roster: roster.as_ref(), data };
        old.check(self.machine.credentials.as_ref())
    }

    fn inherit(&self, view: &View) -> Result<Option<Box<Inherited>>, Fatal> {
        let Machine { setup, config, .. } = self.machine;
        match (setup, stored_roster(view)) {
            (Some(setup), roster) => {
                Ok(Some(authority::inherit(setup, roster, &self.ca_keys)?.into()))
            }
            (None, Some(_)) if self.plan.survivor.is_none() && !config.tls.is_on() => {
                Err(conflict("`mmapd init` created this cluster; pass this machine's --advertise"))
            }
            (None, _) => Ok(None),
        }
    }
}

/// Completes the node's other files. Returns the new cluster's ID.
fn finish(machine: &Machine<'_>, inherited: Option<&Inherited>) -> Result<String, Fatal> {
    let mut config = machine.alone();
    let recovered = block_on(async {
        let node = start_alone(&config).await?;
        let recovered = first_start(machine, &node.handle(), inherited).await;
        node.stop().await?;
        recovered
    })?;
    config.cluster.id.clone_from(&recovered.cluster);
    if let Some(setup) = &machine.setup {
        setup.write_config(&config)?;
    }
    Journal::Finished { cluster: recovered.cluster.clone() }.write(&config)?;
    recovered.print(machine, inherited.map(|it| &it.roster))?;
    Ok(recovered.cluster)
}

async fn first_start(
    Machine { config, setup, .. }: &Machine<'_>,
    handle: &Handle,
    inherited: Option<&Inherited>,
) -> Result<Recovered, Fatal> {
    check_alone(handle).await?;
    let enrolled = match (setup, inherited) {
        (Some(setup), Some(inherited)) => Some(
            authority::enroll_successor(setup, handle, &config.node.advertise, inherited).await?,
        ),
        (None, None) => None,
        (Some(_), None) | (None, Some(_)) => {
            return Err(conflict("the interrupted command had another --dir or --advertise"));
        }
    };
    let view = handle.stale_view();
    let backup_url = recovery::backup_settings(config, &view)?.url;
    Ok(Recovered { cluster: handle.cluster_id(), keys: view.keys(), backup_url, enrolled })
}

impl From<RestoreError> for Fatal {
    fn from(error: RestoreError) -> Self {
        archive::Error::from(error).into()
    }
}
