//! What a node of `mmapd etcd` shows to the tools around etcd: the log line that they wait for, and
//! the file `member`.
//!
//! If such a tool puts etcd's binary back, etcd would start empty and healthy beside mmapd's files.
//! It exits instead if a plain file has the name of its subdirectory.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use files::Draft;
use tokio::time::sleep;

use replica::node::Handle;
use settings::etcd::DataDir;

const TEXT: &str = "This directory holds mmapd's data. This file keeps etcd from starting empty here.\n\
                    To return to etcd, see \"Go back\" in mmapd's docs/replace-etcd.md.\n";
const READY_POLL: Duration = Duration::from_millis(20);
const RETRY: Duration = Duration::from_mins(1);

/// Creates the file `member` in `dir`, unless that name is taken.
pub(crate) fn keep_etcd_out(dir: &Path) -> io::Result<()> {
    let path = dir.join(DataDir::MEMBER);
    if path.exists() {
        return Ok(());
    }
    let (draft, mut file) = Draft::create(&path)?;
    // Only the name has to be durable, and a full disk may have no space for more.
    let _ = file.write_all(TEXT.as_bytes());
    draft.publish()
}

/// Logs etcd's line once the node is ready, and creates the file `member`.
pub(crate) async fn announce(handle: Handle, dir: PathBuf) {
    let log_ready = async {
        ready(&handle).await;
        tracing::info!("ready to serve client requests");
    };
    tokio::join!(log_ready, create_file(&handle, &dir));
}

async fn ready(handle: &Handle) {
    let is_ready = || {
        let status = handle.status();
        status.leader.is_some() && status.caught_up
    };
    while !is_ready() {
        sleep(READY_POLL).await;
    }
}

async fn create_file(handle: &Handle, dir: &Path) {
    let create = || {
        if handle.has_displaced_files() {
            return Err(io::Error::other("the path no longer leads to this node's files"));
        }
        keep_etcd_out(dir)
    };
    while let Err(error) = tokio::task::block_in_place(create) {
        let dir = dir.display();
        tracing::warn!(%dir, %error, "cannot create the file `member`, which keeps etcd from starting here");
        sleep(RETRY).await;
    }
}
