//! The processes of a job: every descendant of the command, except daemons. A daemon is an adopted
//! process in another session, with its descendants. Where descendants cannot be listed, the job is
//! the command's process group.

use std::collections::{HashMap, HashSet};

use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, getsid, kill_process, test_kill_process, test_kill_process_group,
};

use super::descendants::{Descendants, Process};
use super::process::Target;
use super::shutdown::Remaining;
use crate::show;
use crate::signals::STOP_SIGNALS;

const RELOAD_SIGNALS: [Signal; 3] = [Signal::HUP, Signal::USR1, Signal::USR2];

pub(super) struct Members {
    descendants: Descendants,
    /// `None` once the command has been reaped, because its ID may then be reused.
    command: Option<Pid>,
    /// `None` on a terminal, and once the group is empty.
    group: Option<Pid>,
    /// The children of this process that are not part of the job.
    pub(super) excluded: HashSet<Pid>,
    /// Whether a process has had SIGTERM, for those that existed when one was sent.
    terminated: HashMap<Pid, bool>,
    is_group_terminated: bool,
    /// The processes that were left out of a reload.
    spared: HashSet<Pid>,
    /// The descriptions of the processes that we may not signal.
    unstoppable: Vec<String>,
}

impl Members {
    pub(super) fn new(target: Option<Target>) -> Self {
        Self {
            descendants: Descendants::default(),
            command: target.map(|it| it.pid),
            group: target.filter(|it| it.is_group).map(|it| it.pid),
            excluded: HashSet::new(),
            terminated: HashMap::new(),
            is_group_terminated: false,
            spared: HashSet::new(),
            unstoppable: Vec::new(),
        }
    }

    pub(super) fn list(&mut self) -> Vec<Process> {
        self.group.take_if(|group| test_kill_process_group(*group) == Err(Errno::SRCH));
        self.descendants.list(&self.excluded)
    }

    /// Notes that a child has been reaped.
    pub(super) fn forget(&mut self, pid: Pid) {
        self.command.take_if(|command| *command == pid);
        self.excluded.remove(&pid);
    }

    pub(super) fn exclude_daemons(&mut self, all: &[Process]) {
        let session = getsid(None).ok();
        let adopted = all.iter().filter(|it| it.is_child() && Some(it.pid) != self.command);
        let daemons = adopted.filter(|it| it.session != session && !it.is_zombie);
        self.excluded.extend(daemons.map(|it| it.pid));
    }

    fn is_in_group(&self, process: &Process) -> bool {
        self.group.is_some() && process.group == self.group
    }

    /// Where signals go while the command runs.
    fn target(&self) -> Option<Target> {
        let pid = self.group.or(self.command)?;
        Some(Target { pid, is_group: self.group.is_some() })
    }

    /// Zombies count, because a process that forks and exits during the scan can hide its child.
    pub(super) fn remaining(&self, all: &[Process]) -> Remaining {
        // `/proc` can hide the processes of other users.
        let has_hidden_group = self.group.is_some_and(|group| {
            !Descendants::can_be_listed() || test_kill_process_group(group) == Err(Errno::PERM)
        });
        if !all.is_empty() && all.iter().all(is_unstoppable) {
            Remaining::Unstoppable
        } else if has_hidden_group || all.iter().any(|it| self.is_in_group(it)) {
            Remaining::Group
        } else if all.is_empty() {
            Remaining::Nothing
        } else {
            Remaining::Others
        }
    }

    pub(super) fn has_spared(&self, all: &[Process]) -> bool {
        all.iter().any(|it| self.spared.contains(&it.pid) && !it.is_zombie)
    }

    /// Sends a signal to the command's group, or on a terminal to the command alone.
    pub(super) fn forward(&mut self, signal: Signal) {
        let all = self.list();
        let Some(target) = self.target() else { return };
        let (receivers, others): (Vec<_>, Vec<_>) =
            all.iter().partition(|it| self.is_in_group(it) || Some(it.pid) == self.command);
        if self.is_reload(signal, &all) {
            // Ask all first. A worker that the reload forks starts with its master's handlers.
            let (handlers, spared): (Vec<&Process>, Vec<_>) =
                receivers.iter().partition(|it| it.handles(signal));
            self.spared.retain(|pid| all.iter().any(|it| it.pid == *pid));
            self.spared.extend(spared.iter().map(|it| it.pid));
            for process in handlers {
                let _ = kill_process(process.pid, signal);
            }
        } else {
            target.forward(signal);
        }
        if STOP_SIGNALS.contains(&signal) {
            // A suspended process would not handle it.
            target.send(Signal::CONT);
        }
        if signal == Signal::TERM {
            self.is_group_terminated |= target.is_group;
            for process in others {
                let has_had_one = self.has_had_sigterm(process);
                self.terminated.insert(process.pid, has_had_one);
            }
            self.terminated.extend(receivers.iter().map(|it| (it.pid, true)));
        }
        self.name_unstoppable(receivers);
    }

    /// A server passes a reload on to those workers that need it. A shell does not, and its trap
    /// runs only after the foreground process has exited.
    fn is_reload(&self, signal: Signal, all: &[Process]) -> bool {
        let command = all.iter().find(|it| Some(it.pid) == self.command);
        RELOAD_SIGNALS.contains(&signal)
            && command.is_some_and(|it| it.handles(signal) && !it.may_be_shell())
    }

    /// Notes that somebody else has sent SIGTERM to every process.
    pub(super) fn mark_all_terminated(&mut self) {
        let all = self.list();
        self.terminated.extend(all.iter().map(|it| (it.pid, true)));
    }

    /// A process that was started after its parent's SIGTERM is part of that parent's cleanup.
    fn has_had_sigterm(&self, process: &Process) -> bool {
        let known = |pid| self.terminated.get(&pid).copied();
        (self.is_group_terminated && self.is_in_group(process))
            || known(process.pid).or_else(|| known(process.parent?)).unwrap_or(false)
    }

    /// Sends SIGTERM to each process that has not had one.
    pub(super) fn terminate_rest(&mut self, all: &[Process]) {
        let group = self.target().filter(|it| it.is_group && !self.is_group_terminated);
        group.inspect(|it| it.send(Signal::TERM));
        for process in all {
            let has_had_one = self.has_had_sigterm(process);
            self.terminated.insert(process.pid, has_had_one);
            if !has_had_one && !self.is_in_group(process) {
                let _ = kill_process(process.pid, Signal::TERM);
            }
        }
        self.send_to_all(all, Signal::CONT);
    }

    /// Sends a signal that does no harm if it arrives twice.
    pub(super) fn send_to_all(&mut self, all: &[Process], signal: Signal) {
        // Unlike the list, the group includes processes that have just been forked.
        self.target().inspect(|it| it.send(signal));
        for process in all {
            let _ = kill_process(process.pid, signal);
        }
        self.name_unstoppable(all);
    }

    pub(super) fn name_unstoppable<'a>(
        &mut self,
        processes: impl IntoIterator<Item = &'a Process>,
    ) {
        let mut names: Vec<_> =
            processes.into_iter().filter(|it| is_unstoppable(it)).map(Process::to_string).collect();
        // One report is enough, although a job may start new processes all the time.
        if self.unstoppable.is_empty() && !names.is_empty() {
            show::aside_in_background(format!(
                "warning: no permission to signal {}",
                names.join(", ")
            ));
            self.unstoppable.append(&mut names);
        }
    }

    /// Says what an attempt to stop the job has achieved.
    pub(super) fn outcome(&self, had_group: bool) -> String {
        if !self.unstoppable.is_empty() {
            format!("there was no permission to stop {}", self.unstoppable.join(", "))
        } else if had_group || Descendants::can_be_listed() {
            "the command was stopped, along with its child processes".into()
        } else {
            "the command was stopped; its child processes may still be running".into()
        }
    }
}

fn is_unstoppable(process: &Process) -> bool {
    !process.is_zombie && test_kill_process(process.pid) == Err(Errno::PERM)
}
