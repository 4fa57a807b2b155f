//! Ways to break a cluster, with the finding and the cure for each.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;

use rustix::process::{Pid, Signal, kill_process};

use super::scene::Scene;
use crate::availability::clocks::set_clock;
use crate::disks::faults::fill;
use crate::support::process::wait;
use crate::support::programs::isolated;
use crate::support::proxy::Held;

pub(super) struct Fault {
    /// The severity and the name.
    pub(super) finding: &'static str,
    pub(super) member: Option<u64>,
    /// A part of what the finding says was observed.
    pub(super) cause: &'static str,
    pub(super) cause_it: fn(&mut Scene),
    /// Runs before each look for the finding.
    pub(super) meanwhile: fn(&Scene),
    /// `None`: the finding's command is the cure.
    pub(super) cure: Option<fn(&mut Scene)>,
}

const fn fault(
    finding: &'static str,
    member: Option<u64>,
    cause: &'static str,
    cause_it: fn(&mut Scene),
) -> Fault {
    Fault { finding, member, cause, cause_it, meanwhile: |_| {}, cure: None }
}

impl Fault {
    const fn cured_by(self, cure: fn(&mut Scene)) -> Self {
        Self { cure: Some(cure), ..self }
    }

    const fn while_doing(self, meanwhile: fn(&Scene)) -> Self {
        Self { meanwhile, ..self }
    }
}

/// Each list gets a cluster of its own.
pub(super) const QUICK: [&[Fault]; 3] = [MEMBERS, CAPACITY, CONFIGURATION];

const MEMBERS: &[Fault] = &[
    fault("failure member-unreachable", Some(3), "is unreachable", |it| it.node_mut(3).kill())
        .cured_by(Scene::start),
    fault("failure member-unreachable", Some(2), "is unreachable", |it| {
        it.lead(2);
        it.signal(&[2], Signal::STOP);
    })
    .cured_by(|it| it.signal(&[2], Signal::CONT)),
    fault("failure no-quorum", None, "reaches 1 of 3 voters", |it| {
        it.node_mut(2).kill();
        it.signal(&[3], Signal::STOP);
    })
    .cured_by(|it| {
        it.signal(&[3], Signal::CONT);
        it.start();
    }),
    fault("failure member-cut-off", Some(3), "cut off from leader", |it| {
        it.node_mut(3).kill();
        hold(it, Held::From("/v1/raft/"));
        it.node_mut(3).spawn();
    })
    .cured_by(|it| hold(it, Held::Nothing)),
    fault("failure slow-network", Some(3), "from node 1 to node 3", |it| {
        it.lead(1);
        hold(it, Held::Briefly);
    })
    .cured_by(|it| hold(it, Held::Nothing)),
    fault("advice two-voters", None, "two voters", |it| drop(it.run("mmapctl member demote 3"))),
];

const CAPACITY: &[Fault] = &[
    fault("advice quota-near", None, "storage.quota is 2MiB", |it| {
        it.run("mmapctl settings set storage.quota=2MiB");
        it.run("head -c 1850000 /dev/zero | mmapctl put large");
    }),
    fault("failure quota", None, "writes are rejected", |it| {
        it.run("mmapctl settings set storage.quota=1MiB");
    }),
    fault("failure prefix-quota", None, "100% of its quota of keys", |it| {
        it.run(r#"p="-it's \$(exit 1) "; mmapctl quota set --prefix="$p" --keys 1; mmapctl put -- "$p" 1"#);
    }),
    fault("advice history-short", None, "writers: \"token:admin\"", |it| {
        it.run("mmapctl settings set storage.history_bytes=1MiB storage.history_age=3s");
    })
    .while_doing(|it| (0..4).for_each(|_| it.write(400_000))),
    fault("failure disk-low", Some(3), "database and log", |it| leave_free(it, 8 << 20))
        .cured_by(remove_filler),
    fault("failure no-space", Some(3), "full disk", |it| fill(&it.path("disk/filler")))
        .while_doing(|it| it.write(400_000))
        .cured_by(remove_filler),
    fault("failure disk-damage", Some(3), "corruption", corrupt_the_log),
];

const CONFIGURATION: &[Fault] = &[
    fault("failure clock-differs", Some(3), "behind", |it| {
        it.lead(1);
        set_clock(it.node(3), -3600);
    })
    .cured_by(|it| set_clock(it.node(3), 0)),
    fault("failure clock-differs", Some(3), "ahead", |it| {
        it.lead(3);
        set_clock(it.node(3), 60);
    })
    .cured_by(|it| set_clock(it.node(3), 0)),
    fault("failure settings-differ", Some(3), "backup.retention", |it| {
        it.restart_with("MMAPD_BACKUP__RETENTION", Some("1d"));
    }),
    fault("advice raft-settings-differ", Some(3), "raft.election_timeout", |it| {
        it.restart_with("MMAPD_RAFT__ELECTION_TIMEOUT", Some("1s"));
    })
    .cured_by(|it| it.restart_with("MMAPD_RAFT__ELECTION_TIMEOUT", None)),
    fault("failure tokens-differ", Some(3), "tokens files", |it| {
        let text = fs::read_to_string(it.path("TOKENS")).unwrap();
        fs::write(it.path("TOKENS"), text.replace("'lock', ", "")).unwrap();
        it.signal(&[3], Signal::HUP);
    })
    .cured_by(|it| {
        fs::copy(it.node(1).dir.join("TOKENS"), it.path("TOKENS")).unwrap();
        it.signal(&[3], Signal::HUP);
    }),
    fault("failure audit", Some(3), "audit log", |it| {
        fs::remove_dir_all(it.path("audit")).unwrap()
    })
    .while_doing(|it| it.write(1))
    .cured_by(|it| fs::create_dir(it.path("audit")).unwrap()),
    fault("advice token-expired", None, "expired", |it| {
        it.run("mmapctl token create --ttl 1ms --role root -- '-a b;c'");
    })
    .cured_by(|it| drop(it.run("mmapctl token extend --ttl 30d -- '-a b;c'"))),
    fault("advice token-expires", None, "\"ci\" expires in", |it| {
        it.run("mmapctl token create ci --ttl 1d --role root");
    })
    .cured_by(|it| drop(it.run("mmapctl token revoke ci"))),
    fault("failure backup", Some(1), "Cause: ", |it| {
        it.lead(1);
        it.fixture.toggle_outage();
    })
    .while_doing(|it| it.write(1))
    .cured_by(|it| it.fixture.toggle_outage()),
    fault("advice no-backups", None, "disabled", |it| drop(it.run("mmapctl backups disable")))
        .cured_by(|it| drop(it.run("mmapctl backups enable $PWD/disk/second"))),
];

pub(super) const SLOW: [&[Fault]; 2] = [
    &[fault("failure slow-disk", Some(3), "to sync its log", |it| {
        it.lead(1);
        let mut strace = isolated("strace");
        strace.args(["-fqq", "-o", "/dev/null", "-e", "trace=msync"]);
        strace.args(["-e", "inject=msync:delay_exit=300000", "-p", &it.node(3).pid().to_string()]);
        it.culprit = Some(strace.spawn().expect("strace is installed"));
    })
    .while_doing(|it| it.write(1))
    .cured_by(|it| {
        let mut strace = it.culprit.take().unwrap();
        kill_process(Pid::from_child(&strace), Signal::TERM).unwrap();
        strace.wait().unwrap();
    })],
    &[fault("failure disk-filling", Some(3), "will be full in", |it| {
        let filler = it.path("disk/filler").display().to_string();
        let line = format!("while sleep 1; do head -c 600000 /dev/zero >>{filler}; done");
        it.culprit = Some(it.shell(&line).spawn().unwrap());
    })
    .cured_by(|it| {
        let mut writer = it.culprit.take().unwrap();
        writer.kill().unwrap();
        writer.wait().unwrap();
        remove_filler(it);
    })],
];

fn hold(scene: &Scene, what: Held) {
    scene.gate.as_ref().unwrap().hold(what);
}

fn leave_free(scene: &Scene, bytes: u64) {
    let disk = rustix::fs::statvfs(scene.path("disk")).unwrap();
    let filler = File::create(scene.path("disk/filler")).unwrap();
    let size = disk.f_bavail * disk.f_frsize - bytes;
    rustix::fs::fallocate(filler, rustix::fs::FallocateFlags::empty(), 0, size).unwrap();
}

fn remove_filler(scene: &mut Scene) {
    fs::remove_file(scene.path("disk/filler")).unwrap();
}

fn corrupt_the_log(scene: &mut Scene) {
    const MARK: &str = "a-value-to-corrupt";
    scene.lead(1);
    scene.run(&format!("mmapctl put marked {MARK}"));
    let node = format!("mmapctl --endpoint {}", scene.node(3).addr);
    scene.run(&format!("{node} put later 1; {node} get later"));
    let (path, at) = wait("the entry", || {
        fs::read_dir(scene.path("disk/log")).unwrap().flatten().find_map(|entry| {
            let bytes = fs::read(entry.path()).ok()?;
            Some((entry.path(), bytes.windows(MARK.len()).position(|it| it == MARK.as_bytes())?))
        })
    });
    File::options().write(true).open(path).unwrap().write_all_at(b"!", at as u64).unwrap();
    scene.shell(&format!("{node} scrub")).output().unwrap();
}
