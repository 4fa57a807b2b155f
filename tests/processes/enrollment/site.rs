//! Machines that are set up with `mmapd init` and `mmapd join`, and their operator's terminal.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;

use serde_json::Value as Json;

use crate::harness::net::Net;
use crate::support::process::{Node, free_port, wait};
use crate::support::programs::{MMAPD, shell};
use crate::support::timing::no_pauses;

pub(super) struct Site {
    /// Machine `n` has the directory `n`, and its node's files are in `n/data`.
    pub(super) nodes: Vec<Node>,
    /// Each machine's network namespace and address.
    pub(super) places: Vec<(Option<String>, SocketAddr)>,
    /// The `mmapd` of the nodes that are set up from now on.
    pub(super) program: PathBuf,
    home: tempfile::TempDir,
}

impl Site {
    pub(super) fn new() -> Self {
        // By default, `mmapctl` and `join` give up if a TLS handshake takes 2 s.
        no_pauses();
        let places = (0..6).map(|_| (None, ([127, 0, 0, 1], free_port()).into())).collect();
        Self {
            nodes: Vec::new(),
            places,
            program: MMAPD.into(),
            home: tempfile::tempdir().expect("a directory"),
        }
    }

    /// Puts each machine into one of the network's namespaces.
    pub(super) fn in_network(net: &Net) -> Self {
        let places = net.places().into_iter().map(|(space, address)| (Some(space), address));
        Self { places: places.collect(), ..Self::new() }
    }

    /// Runs `init`, and the commands that it prints, on this many machines.
    pub(super) fn bootstrap(mut self, size: usize, options: &str) -> Self {
        self.start(0, &format!("init {options}"));
        for (machine, token) in (1..size).zip(self.printed(0, "mmapd-join-")) {
            self.start(machine, &format!("join {token}"));
        }
        self.login(0);
        self
    }

    pub(super) fn login(&self, machine: usize) {
        let output = self.output(machine);
        let login = output.lines().find(|line| line.contains("mmapctl login"));
        self.ok(login.expect("a login command"));
    }

    /// Runs `mmapd COMMAND --advertise ADDRESS` until the node serves.
    pub(super) fn start(&mut self, machine: usize, command: &str) {
        let (space, address) = self.places[machine].clone();
        let line = format!("{command} --advertise {address}");
        let args: Vec<_> = line.split_whitespace().collect();
        let mut node =
            Node::new(machine as u64 + 1, address.port(), &self.path(&machine.to_string()), &args);
        (node.space, node.program) = (space, self.program.clone());
        if machine < self.nodes.len() {
            self.nodes[machine] = node
        } else {
            self.nodes.push(node)
        }
        self.restart(machine);
    }

    /// Repeats the machine's last command.
    pub(super) fn restart(&mut self, machine: usize) {
        let starts = |site: &Self| site.output(machine).matches(" serving ").count();
        let before = starts(self);
        self.nodes[machine].spawn();
        wait("the node serves", || {
            assert_eq!(self.nodes[machine].exited(), None);
            (starts(self) > before).then_some(())
        });
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    pub(super) fn read(&self, name: &str) -> String {
        String::from_utf8_lossy(&fs::read(self.path(name)).unwrap_or_default()).into_owned()
    }

    pub(super) fn output(&self, machine: usize) -> String {
        self.read(&format!("{machine}/stderr.log"))
    }

    /// The words with this prefix in a machine's output.
    pub(super) fn printed(&self, machine: usize, prefix: &str) -> Vec<String> {
        self.output(machine)
            .split_whitespace()
            .filter(|it| it.starts_with(prefix))
            .map(Into::into)
            .collect()
    }

    /// Runs a shell command, in which `$M0`, `$M1`, ... are the machines' addresses.
    pub(super) fn run(&self, line: &str) -> Result<String, String> {
        let addresses =
            self.places.iter().enumerate().map(|(n, it)| (format!("M{n}"), it.1.to_string()));
        let done = shell(&self.home, line)
            .env("HOME", self.home.path())
            .envs(addresses)
            .output()
            .expect("a shell");
        let text = |bytes| String::from_utf8_lossy(bytes).trim().to_owned();
        if done.status.success() { Ok(text(&done.stdout)) } else { Err(text(&done.stderr)) }
    }

    #[track_caller]
    pub(super) fn ok(&self, line: &str) -> String {
        self.run(line).expect(line)
    }

    #[track_caller]
    pub(super) fn fails(&self, line: &str, cause: &str) {
        let error = self.run(line).expect_err(line);
        assert!(error.contains(cause), "{line}: {error}");
        assert!(!error.lines().any(credentials::auth::is_secret), "{error}");
    }

    pub(super) fn json(&self, line: &str) -> Json {
        serde_json::from_str(&self.ok(&format!("{line} -o json"))).expect("JSON")
    }

    pub(super) fn join_token(&self) -> String {
        self.ok("mmapctl join-token create")
    }

    /// Waits until exactly these nodes are members, and all vote.
    pub(super) fn wait_for_voters(&self, ids: &[u64]) {
        wait("the voters", || {
            let cluster = self.json("mmapctl cluster");
            let members = cluster["members"].as_array()?.iter();
            let voters = members.map(|it| it["id"].as_u64().filter(|_| it["voter"] == true));
            (voters.collect::<Option<Vec<_>>>()? == ids && cluster["changing"] == false)
                .then_some(())
        });
    }

    /// Waits until the machine has the CA's key, and returns it.
    pub(super) fn ca_key(&self, machine: usize) -> String {
        wait("a single CA key", || {
            Some(self.read(&format!("{machine}/data/tls/ca.key")))
                .filter(|it| it.matches("BEGIN").count() == 1)
        })
    }
}
