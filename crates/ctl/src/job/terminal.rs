//! Lends the controlling terminal to a job that runs in a process group of its own. Such a job is in
//! the background, so the kernel suspends it when it prompts for a password.

use std::fs::File;

use nix::sys::signal::{SIGTTOU, SigSet, SigmaskHow};
use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, kill_current_process_group, kill_process_group, test_kill_process_group,
};
use rustix::termios::{tcgetpgrp, tcsetpgrp};

use super::process::group_of;

#[derive(Clone, Copy, PartialEq)]
enum Suspension {
    Prompt,
    CtrlZ,
}

pub(super) struct Terminal {
    file: File,
    job: Pid,
    /// Why the job is suspended, until we resume it.
    suspension: Option<Suspension>,
    is_lent: bool,
}

impl Terminal {
    /// `None` without a controlling terminal.
    pub(super) fn open(job: Pid) -> Option<Self> {
        Some(Self { file: File::open("/dev/tty").ok()?, job, suspension: None, is_lent: false })
    }

    pub(super) fn is_lent(&self) -> bool {
        self.is_lent
    }

    pub(super) fn handle_prompt(&mut self) {
        self.suspension = Some(Suspension::Prompt);
        self.resume_job();
    }

    /// If Ctrl-Z has reached only the job, the shell still waits for us.
    pub(super) fn pass_on_ctrl_z(&mut self) {
        if self.take_back() {
            self.suspension = Some(Suspension::CtrlZ);
            let _ = kill_current_process_group(Signal::TSTP);
        }
    }

    /// A job that needs the terminal stays suspended until this process is in the foreground.
    pub(super) fn resume_job(&mut self) {
        let Some(suspension) = self.suspension else { return };
        if tcgetpgrp(&self.file).is_ok_and(|it| Some(it) == group_of(None) || it == self.job)
            && self.set_foreground(self.job)
        {
            self.is_lent = true;
        } else if suspension == Suspension::Prompt {
            return;
        }
        self.suspension = None;
        let _ = kill_process_group(self.job, Signal::CONT);
    }

    /// Does nothing if a shell has taken the terminal meanwhile.
    fn take_back(&mut self) -> bool {
        let is_jobs =
            |group| group == self.job || test_kill_process_group(group) == Err(Errno::SRCH);
        std::mem::take(&mut self.is_lent)
            && tcgetpgrp(&self.file).is_ok_and(is_jobs)
            && group_of(None).is_some_and(|it| self.set_foreground(it))
    }

    fn set_foreground(&self, group: Pid) -> bool {
        // In the background, the call would otherwise suspend this process.
        let Ok(mask) = SigSet::from(SIGTTOU).thread_swap_mask(SigmaskHow::SIG_BLOCK) else {
            return false;
        };
        let is_set = tcsetpgrp(&self.file, group).is_ok();
        let _ = mask.thread_set_mask();
        is_set
    }
}

/// The script that has started `mmapctl` may go on to read from the terminal.
impl Drop for Terminal {
    fn drop(&mut self) {
        self.take_back();
    }
}
