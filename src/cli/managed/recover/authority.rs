//! Keeps the old cluster's CA if its key has survived, and enrolls the new cluster's first member.

use std::collections::BTreeMap;

use super::super::extra_hosts::read_extra_hosts;
use super::super::first_member::{TIMEOUT, enroll};
use super::super::setup::{Setup, create_directory};
use super::args::RecoverArgs;
use crate::exit::Fatal;
use crate::server::managed::files::{self, io_failure};
use crate::server::managed::journal::Inherited;
use crate::server::managed::{CONFIG_FILE, conflict};
use credentials::agent::key_of;
use credentials::enrollment::Creator;
use credentials::pki::{Authority, Member, PrivateKey, Roster};
use replica::node::Handle;

/// The credentials of a recovered cluster.
pub(super) struct Enrolled {
    pub(super) join_tokens: Vec<String>,
    /// The pin of the CA, if that is new.
    pub(super) new_pin: Option<String>,
}

/// The keys that may be the CA's. Without any, the new cluster gets a new CA.
pub(super) fn surviving_keys(
    args: &RecoverArgs,
    setup: &Setup<'_>,
) -> Result<Vec<PrivateKey>, Fatal> {
    match args.saved_ca_keys()?.as_deref().map(PrivateKey::parse_all) {
        Some(keys) if keys.is_empty() => {
            Err(conflict("--ca-dir: ca.key has no intact key; use the copy from another voter"))
        }
        Some(keys) => Ok(keys),
        None if args.new_ca => Ok(Vec::new()),
        None => files::read_keys(&setup.tls.ca_key()),
    }
}

/// `stored` is the roster in the recovered data.
pub(super) fn inherit(
    setup: &Setup<'_>,
    stored: Option<Roster>,
    keys: &[PrivateKey],
) -> Result<Inherited, Fatal> {
    let stored = stored.ok_or_else(|| {
        conflict("`mmapd init` did not create this cluster; pass --config instead of --dir and --advertise")
    })?;
    let roster = files::newest_roster(&setup.tls, stored)?;
    let ca_key = key_of(keys, &roster.ca);
    if ca_key.is_none() && !keys.is_empty() {
        return Err(conflict(
            "ca.key belongs to another cluster, or is from before a CA rotation; pass --ca-dir with \
             a current copy of a voter's tls directory, or --new-ca",
        ));
    }
    Ok(Inherited {
        roster,
        ca_key: ca_key.map(|it| it.pem()).unwrap_or_default(),
        last_entry: None,
    })
}

/// Copies the files that the recovery overwrites to the quarantine.
pub(super) fn keep_old_files(setup: &Setup<'_>, cluster: &str) -> Result<(), Fatal> {
    let tls = setup.dir.join("tls");
    let quarantine = setup.dir.join("quarantine").join(format!("credentials-{cluster}"));
    let mut paths = vec![setup.dir.join(CONFIG_FILE)];
    for entry in std::fs::read_dir(&tls).map_err(io_failure(&tls))? {
        paths.push(entry.map_err(io_failure(&tls))?.path());
    }
    for path in paths.iter().filter(|it| it.is_file()) {
        create_directory(&quarantine)?;
        files::write(&quarantine.join(path.file_name().unwrap_or_default()), &files::read(path)?)?;
    }
    Ok(())
}

/// Gives the node a new key, and a roster in which it is the only member.
pub(super) async fn enroll_successor(
    setup: &Setup<'_>,
    handle: &Handle,
    url: &str,
    Inherited { roster: old, ca_key, last_entry }: &Inherited,
) -> Result<Enrolled, Fatal> {
    let (ca, ca_key) = match PrivateKey::parse_all(ca_key).pop() {
        Some(key) => (old.ca.clone(), key),
        None => Authority::generate(None)?,
    };
    let new_pin = (ca != old.ca).then(|| ca.key.fingerprint());
    let key = PrivateKey::generate()?;
    let member = Member { key: key.public(), url: url.into(), token: None, next_key: None };
    let members = BTreeMap::from([(handle.id(), member)]);
    let mut roster = Roster::new(handle.cluster_id(), old.lifetime, ca, members);
    roster.last_id = roster.last_id.max(old.last_id);
    roster.extra_hosts = read_extra_hosts(handle, TIMEOUT).await?;
    if new_pin.is_none() {
        roster.succession = old.sign_succession(&ca_key, *last_entry)?;
    }
    let creator = Some(Creator::Member(key.public()));
    let join_tokens = enroll(handle, &setup.tls, roster, &key, &ca_key, creator).await?;
    Ok(Enrolled { join_tokens, new_pin })
}
