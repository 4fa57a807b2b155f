//! The messages between `mmapctl` and its supervisor: lines of JSON on a socket pair. Unlike
//! `socket(AF_UNIX)`, systemd's `RestrictAddressFamilies` always allows one.
//!
//! The supervisor's end is its standard input, and the real input arrives as the first message. Any
//! other inherited descriptor would leak into the command, because closing it needs `unsafe`.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;

use rustix::io::{FdFlags, fcntl_setfd};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::unix::OwnedReadHalf;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::shutdown::{Limits, Shutdown};

/// The supervisor's command line is these words and the command. The first word makes `mmapd` treat
/// it as a client command.
pub(super) const SUBCOMMAND: [&str; 2] = ["lock", "--supervise"];

/// The first message to the supervisor.
#[derive(Deserialize, Serialize)]
pub(super) struct Start {
    pub(super) shutdown: Shutdown,
    pub(super) is_group: bool,
}

/// The supervisor's first message: the command's process ID, or why it did not start.
#[derive(Deserialize, Serialize)]
pub(super) enum Started {
    Running(i32),
    TooLate,
    Failed(String),
}

#[derive(Deserialize, Serialize)]
pub(super) enum Request {
    Limit(Limits),
    Forward(i32),
    /// Both processes got SIGTERM, so its sender has signalled the whole job, as systemd does.
    AllTerminated,
    /// The job needs the terminal, and may get it from now on.
    HasTerminal,
}

/// The supervisor's further messages.
#[derive(Deserialize, Serialize)]
pub(super) enum Report {
    /// The supervisor got this signal.
    Signal(i32),
    /// This signal has suspended the command.
    Suspended(i32),
    /// The process IDs of all daemons.
    Daemons(Vec<i32>),
    Exited,
    Ended(Ended),
}

#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct Ended {
    pub(crate) code: u8,
    /// Whether the command was stopped by its [`Limits`].
    pub(crate) is_expired: bool,
    /// Says what was stopped, for the message about an expiry.
    pub(crate) outcome: String,
}

pub(super) struct Channel {
    lines: Lines<BufReader<OwnedReadHalf>>,
    outbox: mpsc::UnboundedSender<String>,
    writer: JoinHandle<()>,
}

impl Channel {
    /// Returns `mmapctl`'s end, and the supervisor's standard input.
    pub(super) fn create() -> io::Result<(Self, OwnedFd)> {
        let (ours, theirs) = UnixStream::pair()?;
        let input = io::stdin();
        let descriptors = [input.as_fd()];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&descriptors));
        sendmsg(&ours, &[IoSlice::new(b"0")], &mut control, SendFlags::empty())?;
        Ok((Self::new(ours)?, theirs.into()))
    }

    /// Returns the supervisor's end, and the command's standard input.
    pub(super) fn inherit() -> io::Result<(Self, OwnedFd)> {
        let ours = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        recvmsg(&ours, &mut [IoSliceMut::new(&mut [0])], &mut control, RecvFlags::empty())?;
        let input = control.drain().find_map(|message| {
            if let RecvAncillaryMessage::ScmRights(mut all) = message { all.next() } else { None }
        });
        let input = input.ok_or_else(|| io::Error::other("it received no standard input"))?;
        fcntl_setfd(&input, FdFlags::CLOEXEC)?;
        Ok((Self::new(ours)?, input))
    }

    fn new(stream: UnixStream) -> io::Result<Self> {
        stream.set_nonblocking(true)?;
        let (reader, mut writer) = tokio::net::UnixStream::from_std(stream)?.into_split();
        let (outbox, mut lines) = mpsc::unbounded_channel::<String>();
        let writer = tokio::spawn(async move {
            while let Some(line) = lines.recv().await {
                // `receive` reports a dead peer.
                let _ = writer.write_all(line.as_bytes()).await;
            }
        });
        Ok(Self { lines: BufReader::new(reader).lines(), outbox, writer })
    }

    /// Never waits, because the peer may be paused.
    pub(super) fn send(&self, message: &impl Serialize) {
        let _ = self.outbox.send(serde_json::to_string(message).expect("plain data") + "\n");
    }

    /// `None` if the peer has died. Cancel safe.
    pub(super) async fn receive<T: DeserializeOwned>(&mut self) -> Option<T> {
        serde_json::from_str(&self.lines.next_line().await.ok()??).ok()
    }

    /// Sends a last message, and waits until all are written.
    pub(super) async fn close(self, message: &impl Serialize) {
        self.send(message);
        drop(self.outbox);
        let _ = self.writer.await;
    }
}
