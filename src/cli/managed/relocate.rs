//! `mmapd move`: changes the addresses in a generated config file.
//!
//! Nothing else has to change. At its next start the node gets a certificate for the address that
//! it advertises, and announces that address to the other members.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;

use toml::{Table, Value};

use super::setup::{default_listen, parse_advertise, parse_config};
use crate::cli::output::print;
use crate::exit::Fatal;
use crate::server::managed::files::{self, io_failure};
use crate::server::managed::integrity::{with_checksum, with_includes};
use crate::server::managed::{CONFIG_FILE, conflict};
use settings::{Config, Sources, includes, load_with};

#[derive(Debug, clap::Args)]
pub(in crate::cli) struct MoveArgs {
    /// The new name or address at which other nodes and clients reach this machine; the default
    /// port is 3001
    #[arg(long, value_name = "HOST[:PORT]", value_parser = parse_advertise)]
    advertise: String,
    /// Address and port to bind [default: the advertised port on all interfaces, or on loopback if
    /// that is advertised]
    #[arg(long, value_name = "ADDR:PORT")]
    listen: Option<SocketAddr>,
    /// The directory that `init` or `join` has set up
    #[arg(long, value_name = "DIR", default_value = "data")]
    dir: PathBuf,
    /// The new addresses of all members, if several move at once
    #[arg(long, value_name = "ID=HOST[:PORT],...", value_delimiter = ',', value_parser = parse_peer)]
    peers: Vec<(u64, String)>,
}

fn parse_peer(text: &str) -> Result<(u64, String), &'static str> {
    let expected = "expected a member's ID and address, such as 2=db2.example";
    let (id, host) = text.split_once('=').ok_or(expected)?;
    Ok((id.trim().parse().map_err(|_| expected)?, parse_advertise(host)?))
}

pub(in crate::cli) fn relocate(args: &MoveArgs) -> Result<(), Fatal> {
    let path = args.dir.join(CONFIG_FILE);
    let not_generated = || {
        conflict(format!(
            "{} has no node of `mmapd init` or `mmapd join`; correct --dir. For other nodes, see \
             \"Change members\" in docs/own-ca.md",
            args.dir.display()
        ))
    };
    if !path.try_exists().map_err(io_failure(&path))? {
        return Err(not_generated());
    }
    let text = files::read(&path)?;
    let config: Config = parse_config(&path, &text)?;
    if !config.tls.managed {
        return Err(not_generated());
    }
    let own_key = args.dir.join("tls/node.key").canonicalize().ok();
    if own_key.is_some() && own_key != config.tls.key.canonicalize().ok() {
        return Err(conflict(format!(
            "{} names the files of another directory, such as {}; correct its paths or, for a \
             copy, see \"Turn a copy into a separate cluster\" in docs/runbook.md",
            path.display(),
            config.tls.key.display()
        )));
    }
    let listen = args.listen(&config)?;
    let peers = args.members(&config)?;

    let mut file: Table = parse_config(&path, &text)?;
    if let Some(Value::Table(node)) = file.get_mut("node") {
        node.insert("advertise".into(), args.advertise.as_str().into());
        node.insert("listen".into(), listen.to_string().into());
    }
    if let Some(Value::Table(cluster)) = file.get_mut("cluster") {
        // The list of an earlier move is outdated now.
        cluster.remove("peers");
        if !peers.is_empty() {
            let list = peers.iter().map(|(id, url)| format!("{id}={url}"));
            cluster.insert("peers".into(), list.collect::<Vec<_>>().into());
            // It has the old addresses, and a node with data does not need it.
            cluster.remove("join");
        }
    }
    let moved = with_includes(&with_checksum(&file.to_string()), &includes::list(&text));
    files::write(&path, &moved)?;
    let sources = Sources { files: vec![path.clone()], ..Sources::default() };
    if let Err(error) = load_with(&sources, &mut |_| false) {
        files::write(&path, &text)?;
        return Err(error.into());
    }
    print(&format!(
        "Node {} will advertise {} and listen on {listen}. Start or restart it now.\n",
        config.node.id, args.advertise
    ))
}

impl MoveArgs {
    /// Never replaces an address that the operator chose with one on all interfaces.
    fn listen(&self, config: &Config) -> Result<SocketAddr, Fatal> {
        let node = &config.node;
        match self.listen {
            Some(listen) => Ok(listen),
            None if node.advertise == self.advertise => Ok(node.listen),
            None if node.listen == default_listen(&node.advertise) => {
                Ok(default_listen(&self.advertise))
            }
            None => Err(conflict(format!(
                "the node listens on {}, which is not the default for its address; pass --listen too",
                node.listen
            ))),
        }
    }

    /// `--peers` together with this node. Empty without that option.
    fn members(&self, config: &Config) -> Result<BTreeMap<u64, String>, Fatal> {
        if self.peers.is_empty() {
            return Ok(BTreeMap::new());
        }
        let wrong = |why: String| Err(conflict(format!("--peers: {why}")));
        let mut members = BTreeMap::from([(config.node.id, self.advertise.clone())]);
        for (id, url) in &self.peers {
            if let Some(other) = members.insert(*id, url.clone()).filter(|other| other != url) {
                return wrong(format!("node {id} cannot have both {other} and {url}"));
            }
        }
        let mut urls = BTreeSet::new();
        if let Some(url) = members.values().find(|url| !urls.insert(*url)) {
            return wrong(format!("two members cannot both have {url}"));
        }
        if !config.storage.db.exists() {
            let db = config.storage.db.display();
            return wrong(format!("{db} does not exist; mount its volume, or join again"));
        }
        let roster = files::read_roster(&config.tls)?.ok_or_else(|| {
            conflict(format!("{} is corrupt; run `mmapd check`", config.tls.roster().display()))
        })?;
        if !members.keys().eq(roster.members.keys()) {
            let known = roster.members.iter().map(|(id, member)| format!("{id}={}", member.url));
            return wrong(format!(
                "list each member, also those that do not move; this node knows {}",
                known.collect::<Vec<_>>().join(",")
            ));
        }
        Ok(members)
    }
}
