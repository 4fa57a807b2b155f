//! The file system of the database is full, that of the log is not. So the node could commit what it
//! cannot apply. It refuses that, and goes on by itself when there is room again. Needs root.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;

use crate::disks::faults::system;
use crate::harness::skip::require;
use crate::support::process::{Node, free_port, wait};
use crate::support::programs::isolated;

/// More than changes may take in memory while a checkpoint waits.
const ROOM: usize = 320 << 20;

/// A file system in memory, which is gone when this is dropped.
pub(crate) struct Mounted<'a>(&'a Path);

impl<'a> Mounted<'a> {
    /// With so many bytes of room. `None`: the test is skipped.
    pub(crate) fn new(at: &'a Path, room: usize) -> Option<Self> {
        fs::create_dir(at).expect("a directory");
        require("mount", Self::mount(at, &format!("size={room}"))).map(|()| Self(at))
    }

    /// Changes the room.
    pub(crate) fn resize(&self, room: usize) {
        Self::mount(self.0, &format!("remount,size={room}")).expect("it is mounted");
    }

    fn mount(at: &Path, options: &str) -> Result<(), String> {
        let at = at.to_str().expect("a path in UTF-8");
        system(&["mount", "-t", "tmpfs", "-o", options, "mmapd-test", at]).map(drop)
    }
}

impl Drop for Mounted<'_> {
    fn drop(&mut self) {
        // A failure leaves a folder that the next start of the machine removes.
        let _ = isolated("umount").arg(self.0).status();
    }
}

#[test]
fn a_node_refuses_what_its_database_has_no_room_for() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let full = dir.path().join("full");
    let Some(_mounted) = Mounted::new(&full, ROOM) else { return };
    let port = free_port();
    let listen = format!("127.0.0.1:{port}");
    let db = full.join("db.mmapd").display().to_string();
    let home = dir.path().join("node");
    let mut node = Node::new(1, port, &home, &["--db", &db, "--log", "log", "--listen", &listen]);
    node.start();

    let mut filler = File::create(full.join("filler")).expect("a file");
    while filler.write_all(&[0x55; 4096]).is_ok() {}
    let value = vec![b'x'; 4 << 20];
    let mut client = node.client();
    // New keys, because overwrites of one key may fit into the free pages of the file forever.
    let mut number = 0;
    wait("a write is refused", || {
        number += 1;
        let reply = client.put(&format!("key{number}?timeout=1s"), &value).expect("an answer");
        (reply.status == 507).then_some(())
    });
    wait("the node raises the alarm", || node.has_alarm("no-space")?.then_some(()));
    assert_eq!(client.get("/readyz").expect("an answer").status, 200, "it can be read");

    filler.set_len(0).expect("a file");
    wait("the alarm ends", || (!node.has_alarm("no-space")?).then_some(()));
    wait("writes are taken again", || {
        let reply = client.ask("PUT", "/v1/keys/a", &[], &value).expect("an answer");
        (reply.status < 300).then_some(())
    });
}
