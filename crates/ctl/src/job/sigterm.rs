//! Decides which processes get SIGTERM after the command's exit. Each gets at most one, and those that
//! are already shutting down are not disturbed.

use std::collections::{HashMap, HashSet};

use rustix::process::{Pid, Signal};

use super::descendants::Process;

#[derive(Default)]
pub(super) struct Sigterms {
    /// Whether a process has had one, for those that existed when one was sent.
    has_had_one: HashMap<Pid, bool>,
    /// The command's process group, once it has had one.
    pub(super) group: Option<Pid>,
    /// The processes that got a forwarded SIGTERM, and stop their descendants themselves.
    masters: HashSet<Pid>,
    /// The processes that handle a forwarded SIGINT or SIGQUIT. They may be stopping, or not.
    interrupted: HashSet<Pid>,
}

impl Sigterms {
    /// Notes a signal that is about to be forwarded to `receivers`.
    pub(super) fn note_forwarded(
        &mut self,
        signal: Signal,
        receivers: &[&Process],
        all: &[Process],
    ) {
        if signal == Signal::TERM {
            let masters = receivers.iter().filter(|it| it.controls_delivery_of(signal));
            self.masters.extend(masters.map(|it| it.pid));
            self.note_sent(receivers, all);
        } else if signal == Signal::INT || signal == Signal::QUIT {
            let handlers = receivers.iter().filter(|it| it.handles(signal));
            self.interrupted.extend(handlers.map(|it| it.pid));
        }
    }

    pub(super) fn note_sent(&mut self, receivers: &[&Process], all: &[Process]) {
        self.update(all);
        self.has_had_one.extend(receivers.iter().map(|it| (it.pid, true)));
    }

    /// A process that was started after its parent's SIGTERM is part of that parent's cleanup.
    fn update(&mut self, all: &[Process]) {
        let earlier = std::mem::take(&mut self.has_had_one);
        for process in all {
            let inherited = || self.has_had_one.get(&process.parent?);
            let has_had_one = (self.group.is_some() && process.group == self.group)
                || earlier.get(&process.pid).or_else(inherited) == Some(&true);
            self.has_had_one.insert(process.pid, has_had_one);
        }
    }

    /// The processes that need one now. `all` has parents before their children.
    pub(super) fn due<'a>(&mut self, all: &'a [Process], is_patient: bool) -> Vec<&'a Process> {
        self.update(all);
        let mut left_alone = HashSet::new();
        for process in all {
            let has_master = |it| self.masters.contains(&it) || left_alone.contains(&it);
            if process.parent.is_some_and(has_master)
                || (is_patient && self.interrupted.contains(&process.pid))
            {
                left_alone.insert(process.pid);
            }
        }
        all.iter()
            .filter(|it| !self.has_had_one[&it.pid] && !left_alone.contains(&it.pid))
            .collect()
    }
}
