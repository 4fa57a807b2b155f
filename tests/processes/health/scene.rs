//! Three nodes without any finding, and their operator's shell.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output};
use std::time::Duration;

use client::Health;
use rustix::process::Signal;

use crate::access::accounts::set_tokens;
use crate::availability::clocks::follow_file;
use crate::backups::continuous::Fixture;
use crate::disks::faults::{Undo, tmpfs};
use crate::support::process::{Node, wait};
use crate::support::programs::shell;
use crate::support::proxy::Proxy;

const SETTINGS: &str = "[log]\naudit = 'audit/log'\n[storage]\nsegment = '1MiB'\n";

pub(super) struct Scene {
    pub(super) fixture: Fixture,
    pub(super) gate: Option<Proxy>,
    /// A process that causes the current fault.
    pub(super) culprit: Option<Child>,
}

impl Scene {
    /// With backups, an audit log and the token `admin`. No node has started yet.
    pub(super) fn new() -> Self {
        let mut fixture = Fixture::new(3, SETTINGS);
        for node in &mut fixture.cluster.nodes {
            set_tokens(node, &["admin"]);
            fs::create_dir(node.dir.join("audit")).unwrap();
        }
        Self { fixture, gate: None, culprit: None }
    }

    /// Gives node 3 a small disk at `disk`, a clock that can be set, and a gate.
    pub(super) fn rig(
        &mut self,
        disk: &Path,
        faketime: &Path,
        undo: &mut Undo,
    ) -> Result<(), String> {
        tmpfs(disk, "128m", undo)?;
        let node = self.node_mut(3);
        std::os::unix::fs::symlink(disk, node.dir.join("disk")).unwrap();
        let address = node.addr;
        let gate = Proxy::start(address);
        let variables = std::mem::take(&mut node.env);
        follow_file(node, faketime);
        node.env.extend(variables);
        node.env.extend([
            ("MMAPD_NODE__ADVERTISE".into(), gate.url().into()),
            ("MMAPD_STORAGE__DB".into(), "disk/db".into()),
            ("MMAPD_STORAGE__LOG".into(), "disk/log".into()),
        ]);
        for node in &self.fixture.cluster.nodes {
            let path = node.dir.join("node.toml");
            let text = fs::read_to_string(&path).unwrap();
            fs::write(path, text.replace(&format!("http://{address}"), &gate.url())).unwrap();
        }
        self.gate = Some(gate);
        Ok(())
    }

    pub(super) fn node(&self, id: usize) -> &Node {
        &self.fixture.cluster.nodes[id - 1]
    }

    pub(super) fn node_mut(&mut self, id: usize) -> &mut Node {
        &mut self.fixture.cluster.nodes[id - 1]
    }

    /// A file in the directory of node 3.
    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.node(3).dir.join(name)
    }

    pub(super) fn start(&mut self) {
        self.fixture.cluster.start_all();
    }

    pub(super) fn signal(&self, ids: &[usize], signal: Signal) {
        ids.iter().for_each(|id| self.node(*id).signal(signal));
    }

    /// Restarts node 3 with one more variable. Without a value, removes the variable.
    pub(super) fn restart_with(&mut self, name: &str, value: Option<&str>) {
        let node = self.node_mut(3);
        node.kill();
        node.env.retain(|(known, _)| known != name);
        node.env.extend(value.map(|value| (name.into(), value.into())));
        node.start();
    }

    /// A shell in which `mmapctl` talks to node 1 as `admin`.
    pub(super) fn shell(&self, line: &str) -> Command {
        let mut command = shell(&self.fixture.dir, line);
        command.env("MMAPD_ENDPOINTS", self.node(1).addr.to_string()).env("MMAPD_TOKEN", "admin");
        command
    }

    /// Returns the standard output.
    #[track_caller]
    pub(super) fn run(&self, line: &str) -> String {
        let Output { status, stdout, stderr } = self.shell(line).output().unwrap();
        assert!(status.success(), "{line}: {}", String::from_utf8_lossy(&stderr));
        String::from_utf8(stdout).unwrap()
    }

    pub(super) fn lead(&self, id: u64) {
        let line = format!("mmapctl leader --transfer {id}");
        wait("the leader", || {
            self.shell(&line).output().unwrap();
            (self.health().0.leader == Some(id)).then_some(())
        });
    }

    /// Writes to node 3. The write may fail.
    pub(super) fn write(&self, bytes: usize) {
        let mut client = self.node(3).client().with_timeout(Duration::from_secs(1));
        let token = [("Authorization", "Bearer admin")];
        drop(client.ask("PUT", "/v1/keys/traffic", &token, &vec![b'x'; bytes]));
    }

    /// What `mmapctl health` prints, and its exit code.
    pub(super) fn health(&self) -> (Health, i32) {
        let output = self.shell("mmapctl health -o json").output().unwrap();
        let health = serde_json::from_slice(&output.stdout);
        (health.unwrap_or_else(|_| panic!("{output:?}")), output.status.code().unwrap())
    }
}

impl Drop for Scene {
    fn drop(&mut self) {
        if let Some(mut culprit) = self.culprit.take() {
            drop(culprit.kill());
            drop(culprit.wait());
        }
    }
}
