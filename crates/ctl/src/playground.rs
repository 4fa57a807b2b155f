//! `mmapctl playground`: starts a cluster on this machine for experiments.
//!
//! Each node is a process in a process group of its own. So Ctrl-C reaches only this program, which
//! then stops the nodes. It also stops them after SIGTERM, SIGHUP and SIGQUIT, after `quit`, and
//! after an error. Only after a SIGKILL of this program do they continue.

use std::fmt::Write as _;
use std::fs::{self, File};
use std::net::TcpListener;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use clap::Args;
use rustix::process::{Pid, Signal, kill_process};
use tokio::sync::mpsc;

use super::endpoints::random;
use super::show;
use super::signals::Signals;
use super::{Common, Failure, program};
use client::{Client, Role, Status};

/// The largest number of nodes.
const NODES_MAX: u64 = 5;
/// How long to wait for a leader after the start.
const LEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a node may take to stop before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// The time between two checks.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Prints a line. Errors are ignored, because the cluster should continue without a reader.
macro_rules! say {
    ($($what:tt)*) => {
        drop(show::line(&format!($($what)*)))
    };
}

/// Start a local cluster for experiments.
#[derive(Args, Debug)]
pub struct Playground {
    /// The number of nodes: 1, 3 or 5.
    #[arg(long, default_value_t = 3)]
    nodes: u16,
    /// The port of the first node; the others get the next ones. 0 picks free ports.
    #[arg(long, default_value_t = 3001)]
    port: u16,
    /// The mmapd binary; by default the one next to this binary.
    #[arg(long, value_name = "PATH")]
    mmapd: Option<PathBuf>,
    /// The data directory; by default a temporary one that is deleted on exit.
    #[arg(long)]
    dir: Option<PathBuf>,
}

/// A node with its process, if it is running.
struct Node {
    id: u64,
    port: u16,
    home: PathBuf,
    child: Option<Child>,
    client: Client,
}

impl Node {
    fn start(&mut self, mmapd: &Path) -> Result<(), Failure> {
        let wrong = |what: &Path, error| Failure::other(format!("{}: {error}", what.display()));
        let log = self.home.join("node.log");
        let open = || File::options().create(true).append(true).mode(0o600).open(&log);
        let (out, err) = (open(), open());
        let mut command = Command::new(mmapd);
        command.arg("--config").arg("node.toml").current_dir(&self.home);
        for (name, _) in std::env::vars_os() {
            // These variables configure another node.
            if name == "PORT" || name.to_string_lossy().starts_with("MMAPD_") {
                command.env_remove(name);
            }
        }
        let child = command
            .stdin(Stdio::null())
            .stdout(out.map_err(|error| wrong(&log, error))?)
            .stderr(err.map_err(|error| wrong(&log, error))?)
            .process_group(0)
            .spawn()
            .map_err(|error| wrong(mmapd, error))?;
        self.child = Some(child);
        Ok(())
    }

    /// Is the process running? If it has exited by itself, this prints a message once.
    fn is_running(&mut self) -> bool {
        let Some(child) = &mut self.child else { return false };
        if let Ok(Some(status)) = child.try_wait() {
            let log = self.home.join("node.log");
            say!("node {} exited unexpectedly: {status}; see {}", self.id, log.display());
            self.child = None;
        }
        self.child.is_some()
    }

    fn signal(&self, signal: Signal) {
        if let Some(child) = &self.child {
            // It fails if the process has exited. `is_running` reports that.
            let _ = kill_process(Pid::from_child(child), signal);
        }
    }

    fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            // Both fail only if the process has exited.
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }
}

/// The nodes. Dropping it kills their processes.
struct Cluster {
    nodes: Vec<Node>,
    mmapd: PathBuf,
    dir: PathBuf,
    kept: bool,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.nodes.iter_mut().for_each(Node::kill);
        if !self.kept
            && let Err(error) = fs::remove_dir_all(&self.dir)
        {
            show::aside(&format!("{} could not be removed: {error}", self.dir.display()));
        }
    }
}

impl Playground {
    /// Runs the cluster until a signal arrives or the user quits.
    pub(super) async fn run(&self, _common: &Common) -> Result<(), Failure> {
        if ![1, 3, 5].contains(&self.nodes) {
            return Err(Failure::usage("--nodes must be 1, 3 or 5"));
        }
        let mut signals = Signals::new()?;
        let mut cluster = self.prepare()?;
        let result = tokio::select! {
            result = cluster.serve() => result,
            _ = signals.next() => Ok(()),
        };
        say!("ending {} nodes", cluster.nodes.len());
        cluster.end().await;
        result
    }

    /// Creates the directories and the configuration files.
    fn prepare(&self) -> Result<Cluster, Failure> {
        let ports = self.ports()?;
        let mmapd = match &self.mmapd {
            Some(path) => path.clone(),
            None => {
                let this = std::env::current_exe();
                let this = this.map_err(|error| Failure::other(error.to_string()))?;
                if program() == "mmapd" { this } else { this.with_file_name("mmapd") }
            }
        };
        let wrong = |what: &Path, error: std::io::Error| {
            Failure::usage(format!("{}: {error}", what.display()))
        };
        let mmapd = fs::canonicalize(&mmapd).map_err(|error| wrong(&mmapd, error))?;
        let name = format!("mmapctl-playground-{:016x}", random());
        if let Some(dir) = &self.dir {
            self.refuse_another_cluster(dir)?;
        }
        let dir = self.dir.clone().unwrap_or_else(|| std::env::temp_dir().join(name));
        fs::create_dir_all(&dir).map_err(|error| wrong(&dir, error))?;
        let kept = self.dir.is_some();
        let mut cluster = Cluster { nodes: Vec::new(), mmapd, dir: dir.clone(), kept };
        for (id, &port) in (1..).zip(&ports) {
            let home = dir.join(format!("node{id}"));
            fs::create_dir_all(&home).map_err(|error| wrong(&home, error))?;
            let file = home.join("node.toml");
            files::write(&file, config(id, port, &ports).as_bytes())
                .map_err(|error| wrong(&file, error))?;
            let client = Client::builder([format!("http://127.0.0.1:{port}")]);
            let client = client.attempts(1).timeout(Duration::from_secs(1)).build()?;
            cluster.nodes.push(Node { id, port, home, child: None, client });
        }
        Ok(cluster)
    }

    /// Rejects a directory that contains a cluster of another size. The data of each node contains
    /// the list of members. So the new nodes would not belong to the cluster, or the cluster would
    /// wait for missing ones.
    fn refuse_another_cluster(&self, dir: &Path) -> Result<(), Failure> {
        let there = |id: &u64| dir.join(format!("node{id}")).exists();
        let nodes = (1..=NODES_MAX).filter(there).count();
        if nodes == 0 || nodes == usize::from(self.nodes) {
            return Ok(());
        }
        Err(Failure::usage(format!(
            "{} has a cluster of {nodes}: pass --nodes {nodes}, or use another directory",
            dir.display()
        )))
    }

    /// Finds free ports.
    fn ports(&self) -> Result<Vec<u16>, Failure> {
        // Keep the ports open until all are found, so that none is chosen twice.
        let mut listeners = Vec::new();
        for offset in 0..self.nodes {
            let port = match self.port {
                0 => 0,
                first => first
                    .checked_add(offset)
                    .ok_or_else(|| Failure::usage("there is no port above 65535"))?,
            };
            listeners.push(TcpListener::bind(("127.0.0.1", port)).map_err(|error| {
                Failure::other(format!("port {port}: {error}; try --port 0, which picks free ones"))
            })?);
        }
        let port = |listeners: &TcpListener| listeners.local_addr().map(|addr| addr.port());
        let ports: Result<_, _> = listeners.iter().map(port).collect();
        ports.map_err(|error| Failure::other(error.to_string()))
    }
}

fn config(id: u64, port: u16, ports: &[u16]) -> String {
    let mut text = format!(
        "[node]\nid = {id}\nlisten = \"127.0.0.1:{port}\"\n\n\
         [storage]\ndb = \"db.mmapd\"\nlog = \"log\"\n"
    );
    for (peer, port) in (1_u64..).zip(ports) {
        write!(text, "\n[[cluster.peers]]\nid = {peer}\nurl = \"http://127.0.0.1:{port}\"\n")
            .expect("a string grows");
    }
    text
}

impl Cluster {
    async fn serve(&mut self) -> Result<(), Failure> {
        let mmapd = self.mmapd.clone();
        for node in &mut self.nodes {
            node.start(&mmapd)?;
        }
        let since = Instant::now();
        let (mut leader, term) = loop {
            if let Some(found) = self.leader().await {
                break found;
            }
            if self.nodes.iter_mut().any(|node| !node.is_running()) {
                return Err(Failure::other(self.log_tails()));
            }
            if since.elapsed() > LEADER_TIMEOUT {
                return Err(Failure::other(format!("no leader within {LEADER_TIMEOUT:?}")));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        };
        self.welcome();
        say!("node {leader} leads, term {term}");
        let mut lines = stdin();
        let mut open = true;
        loop {
            let line = tokio::select! {
                line = lines.recv(), if open => line,
                () = tokio::time::sleep(POLL_INTERVAL) => {
                    self.report_leader(&mut leader).await;
                    continue;
                }
            };
            match line {
                // Standard input is closed. The cluster continues until a signal arrives.
                None => open = false,
                Some(line) if line.trim() == "quit" => return Ok(()),
                Some(line) => self.execute(line.trim()).await,
            }
        }
    }

    /// Prints the leader if it has changed. 0 means that there is none.
    async fn report_leader(&mut self, leader: &mut u64) {
        for node in &mut self.nodes {
            node.is_running();
        }
        match self.leader().await {
            Some((id, term)) if id != *leader => {
                say!("node {id} leads, term {term}");
                *leader = id;
            }
            None if *leader != 0 => {
                say!("nobody leads");
                *leader = 0;
            }
            Some(_) | None => {}
        }
    }

    async fn statuses(&self) -> Vec<Option<Status>> {
        let mut all = Vec::new();
        for node in &self.nodes {
            let asked = tokio::time::timeout(Duration::from_millis(500), node.client.status());
            all.push(if node.child.is_some() {
                asked.await.ok().and_then(Result::ok)
            } else {
                None
            });
        }
        all
    }

    /// The leader of the latest term, if a majority agrees.
    async fn leader(&self) -> Option<(u64, u64)> {
        let all = self.statuses().await;
        let known = || all.iter().flatten();
        let leads = known().filter(|it| it.role == Role::Leader).max_by_key(|it| it.term)?;
        let agree = known().filter(|it| (it.term, it.leader) == (leads.term, Some(leads.id)));
        (2 * agree.count() > all.len()).then_some((leads.id, leads.term))
    }

    fn welcome(&self) {
        for node in &self.nodes {
            let (id, url) = (node.id, node.url());
            let pid = node.child.as_ref().map_or(0, Child::id);
            say!("node {id}  {url}  pid {pid}  dashboard {url}/ui  API {url}/docs");
        }
        let urls: Vec<String> = self.nodes.iter().map(Node::url).collect();
        say!("data in {}{}", self.dir.display(), if self.kept { "" } else { ", removed on exit" });
        say!("try:  curl -X PUT {}/v1/keys/color -H 'Content-Type: text/plain' -d blue", urls[0]);
        say!("or:   export MMAPD_ENDPOINTS={}", urls.join(","));
        say!("type: kill N, start N, pause N, resume N, status, quit; N is a node, or leader");
    }

    async fn execute(&mut self, line: &str) {
        let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
        if word.is_empty() {
            return;
        }
        if word == "status" {
            return self.print().await;
        }
        let mmapd = self.mmapd.clone();
        let wanted = match rest.trim() {
            "leader" => self.leader().await.map(|(id, _)| id),
            number => number.parse().ok(),
        };
        let Some(node) = self.nodes.iter_mut().find(|node| Some(node.id) == wanted) else {
            say!(
                "kill N, start N, pause N, resume N, status or quit; N is 1 to {}, or leader",
                self.nodes.len()
            );
            return;
        };
        let (id, is_running) = (node.id, node.is_running());
        match (word, is_running) {
            ("start", true) => say!("node {id} runs"),
            ("start", false) => match node.start(&mmapd) {
                Ok(()) => {
                    say!("node {id} started, pid {}", node.child.as_ref().map_or(0, Child::id))
                }
                Err(failure) => drop(failure.report()),
            },
            ("kill" | "pause" | "resume", false) => say!("node {id} is not running"),
            ("kill", true) => {
                node.kill();
                say!("node {id} killed");
            }
            ("pause", true) => {
                node.signal(Signal::STOP);
                say!("node {id} paused");
            }
            ("resume", true) => {
                node.signal(Signal::CONT);
                say!("node {id} resumed");
            }
            (_, _) => say!("kill N, start N, pause N, resume N, status or quit"),
        }
    }

    async fn print(&mut self) {
        for (node, status) in self.nodes.iter().zip(self.statuses().await) {
            match status {
                Some(it) => say!(
                    "node {}  {:?}  term {}  revision {}  keys {}",
                    node.id,
                    it.role,
                    it.term,
                    it.revision,
                    it.keys
                ),
                None if node.child.is_some() => say!("node {}  is unreachable", node.id),
                None => say!("node {}  is not running", node.id),
            }
        }
    }

    /// Stops all nodes. Paused ones are resumed first, because others may wait for them.
    async fn end(&mut self) {
        for node in &self.nodes {
            node.signal(Signal::CONT);
            node.signal(Signal::TERM);
        }
        let since = Instant::now();
        let gone = |node: &mut Node| {
            node.child.as_mut().is_none_or(|child| !matches!(child.try_wait(), Ok(None)))
        };
        while since.elapsed() < STOP_TIMEOUT && !self.nodes.iter_mut().all(gone) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// The last log lines of nodes that are not running.
    fn log_tails(&self) -> String {
        let mut text = String::from("a node exited during startup");
        for node in self.nodes.iter().filter(|node| node.child.is_none()) {
            let log = fs::read_to_string(node.home.join("node.log")).unwrap_or_default();
            let last: Vec<&str> = log.lines().rev().take(3).collect();
            let last: Vec<&str> = last.into_iter().rev().collect();
            write!(text, "\nnode {}: {}", node.id, last.join("\n")).expect("a string grows");
        }
        text
    }
}

/// The lines of standard input. The channel closes at the end of the input.
fn stdin() -> mpsc::Receiver<String> {
    let (send, receive) = mpsc::channel(16);
    // A blocked read ends only with the process. On a thread of the runtime it would delay the
    // exit.
    std::thread::spawn(move || {
        for line in std::io::stdin().lines().map_while(Result::ok) {
            if send.blocking_send(line).is_err() {
                return;
            }
        }
    });
    receive
}
