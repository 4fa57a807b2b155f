//! Makes writes depend on a lock: by `--fence`, or by the variables that `lock run` sets.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use clap::Args;
use clap::builder::{OsStringValueParser, TypedValueParser};
use tokio::sync::OnceCell;

use super::exit::{FENCE_VARIABLE, inherited_fence};
use super::{Common, Failure};
use client::{Client, ClusterId};

/// The ID of the cluster that has the lock of [`FENCE_VARIABLE`].
pub(super) const CLUSTER_VARIABLE: &str = "MMAPD_FENCE_CLUSTER";

/// The option for a fencing token.
#[derive(Args, Debug, Default)]
pub(super) struct Fence {
    /// Write only while this lock is held with this token, as printed by `mmapctl lock` [default:
    /// MMAPD_FENCE, which `lock run` sets].
    #[arg(long, value_name = "LOCK:TOKEN", value_parser = OsStringValueParser::new().try_map(parse))]
    fence: Option<(Vec<u8>, u64)>,
    #[arg(skip)]
    client: OnceCell<Client>,
}

impl Fence {
    /// A client for writes to keys. Only the first call reads an inherited lock.
    pub(super) async fn client(&self, common: &Common) -> Result<Client, Failure> {
        self.client.get_or_try_init(|| self.connect(common)).await.cloned()
    }

    async fn connect(&self, common: &Common) -> Result<Client, Failure> {
        let client = common.client()?;
        if let Some((lock, token)) = &self.fence {
            return Ok(client.fenced(lock, *token));
        }
        let Some(text) = inherited_fence() else { return Ok(client) };
        let (lock, token) =
            parse(text).map_err(|why| Failure::usage(format!("{FENCE_VARIABLE}: {why}")))?;
        Ok(if applies(&client, &lock).await? { client.fenced(lock, token) } else { client })
    }
}

/// A job may also write to another cluster, or with a token that may not use its lock. The fence
/// would reject all of those writes.
async fn applies(client: &Client, lock: &[u8]) -> Result<bool, Failure> {
    match client.lock_info(lock).await {
        Err(error) if error.is("forbidden") => return Ok(false),
        read => read.map_err(Failure::of_read)?,
    };
    let of_lock = std::env::var(CLUSTER_VARIABLE).ok().and_then(|id| id.parse::<ClusterId>().ok());
    Ok(client
        .cluster_id()
        .zip(of_lock)
        .is_none_or(|(current, of_lock)| current.continues(&of_lock)))
}

fn parse(text: OsString) -> Result<(Vec<u8>, u64), String> {
    let text = text.into_vec();
    let colon = text.iter().rposition(|byte| *byte == b':').ok_or("LOCK:TOKEN is needed")?;
    let (lock, token) = (&text[..colon], String::from_utf8_lossy(&text[colon + 1..]));
    let token = token.parse().map_err(|_| format!("{token:?} is not a token"))?;
    Ok((lock.to_owned(), token))
}
