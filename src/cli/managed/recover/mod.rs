//! `mmapd recover`: creates the successor of a cluster that has lost its majority, or all its nodes.
//!
//! It plans, restores the survivor and the archive beside the old data, and replaces that
//! data. Then it gives the node its credentials, as `init` does. Every refusal comes before the
//! replacement, and after it a repeated command continues from the [`Journal`].

mod args;
mod authority;
mod callers;
mod machine;
mod old_members;
mod replace;
mod report;
mod witness;

use super::first_member::{check_alone, start_alone};
use crate::cli::offline::rollback::Rollback;
use crate::cli::output::print;
use crate::exit::Fatal;
use crate::server::managed::journal::{Inherited, Journal};
use crate::server::managed::{block_on, conflict};
use archive::{Record, Target, recovery};
use machine::Machine;
use replace::plan_and_replace;
use replica::node::offline::restore::RestoreError;
use replica::node::offline::{Files, Survey};
use replica::node::{self, DataDir, Handle, node_ids};
use report::Recovered;
use settings::{Config, Sources};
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
    if survivor.is_some() {
        check_purpose(args, journal.as_ref())?;
    }
    // After a recovery, the config file names the old cluster until it is rewritten or edited.
    if let Some(survivor) = survivor.as_ref().filter(|_| journal.is_none()) {
        node::check_cluster_id(survivor.identity.cluster, config)?;
    }
    // A recovered cluster that has gained voters or a witness can lose its majority again.
    let is_only_voter = survivor.as_ref().is_some_and(|it| it.is_only_voter);
    let inherited = match journal.filter(|_| is_only_voter) {
        Some(Journal::Finished { cluster, .. }) if args.target() != Target::Latest => {
            return Err(conflict(format!(
                "this node is already recovered, as cluster {cluster}. To start it, omit --revision \
                 and --at; for another point, use an empty directory with --from"
            )));
        }
        Some(Journal::Finished { cluster, .. }) => {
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
    if !args.is_confirmed() {
        print("Nothing was changed. To recover, repeat the command with --majority-is-lost.\n")?;
        return Ok(None);
    }
    rollback.cancel();
    drop((survivor, dir));
    let cluster = finish(&machine, inherited.as_deref(), args.rehearse).map_err(
        |Fatal { exit, message }| Fatal {
            exit,
            message: format!("{message}; repeat the command to finish the recovery"),
        },
    )?;
    Ok(machine.sources(args, &cluster))
}

/// For a directory with data: a rehearsal must not replace real data, or be mistaken for a recovery.
fn check_purpose(args: &RecoverArgs, journal: Option<&Journal>) -> Result<(), Fatal> {
    match journal {
        Some(Journal::Begun { is_rehearsal: true, .. }) if args.rehearse => Ok(()),
        _ if args.rehearse => {
            Err(conflict("the directory has data, but --rehearse needs an empty one"))
        }
        Some(journal) if journal.is_rehearsal() => {
            Err(conflict("the directory has a rehearsal's copy; recover into an empty one"))
        }
        Some(_) | None => Ok(()),
    }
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

/// Completes the node's other files. Returns the new cluster's ID.
fn finish(
    machine: &Machine<'_>,
    inherited: Option<&Inherited>,
    is_rehearsal: bool,
) -> Result<String, Fatal> {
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
    Journal::Finished { cluster: recovered.cluster.clone(), is_rehearsal }.write(&config)?;
    recovered.print(machine, inherited.map(|it| &it.roster), is_rehearsal)?;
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
    let has_earlier_accounts =
        handle.restore_note().is_some_and(|it| it.details.has_earlier_accounts);
    let previous_url = Record::of(&view).unwrap_or_default().previous_url;
    Ok(Recovered {
        cluster: handle.cluster_id(),
        keys: view.keys(),
        backup_url,
        previous_url,
        has_earlier_accounts,
        enrolled,
    })
}

impl From<RestoreError> for Fatal {
    fn from(error: RestoreError) -> Self {
        archive::Error::from(error).into()
    }
}
