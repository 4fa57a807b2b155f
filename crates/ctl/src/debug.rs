//! `mmapctl debug`: collects the data for a report about a cluster in one archive.
//!
//! It requests only pages for operators, none with keys or values. It removes the token from all
//! files. If a page is unavailable, its file contains the reason.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use flate2::Compression;
use flate2::write::GzEncoder;
use rustix::time::{ClockId, clock_gettime};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::endpoints::{node_clients, parse_time};
use super::show;
use super::{Common, Failure};
use api::{COMMIT, VERSION};
use client::{Client, url_without_user};

/// The requested pages, and the names of their files.
const PAGES: &[(&str, &str)] = &[
    ("/v1/status", "status.json"),
    ("/v1/cluster", "cluster.json"),
    ("/livez?verbose", "livez.txt"),
    ("/readyz?verbose", "readyz.txt"),
    ("/metrics", "metrics-1.txt"),
];

/// Collect diagnostics for a bug report.
#[derive(Args, Debug)]
pub struct Debug {
    /// The file to write.
    #[arg(long, value_name = "FILE", default_value = "mmapd-debug.tar.gz")]
    out: PathBuf,
    /// The interval between the two metrics samples, such as 500ms or 10s.
    #[arg(long, value_parser = parse_time, default_value = "3")]
    interval: Duration,
}

impl Debug {
    /// Requests the pages and writes the archive.
    pub(super) async fn run(&self, common: &Common) -> Result<(), Failure> {
        let nodes = node_clients(common, Duration::from_secs(5))?;
        let mut files: Vec<(String, String)> = Vec::new();
        for (number, node) in (1..).zip(&nodes) {
            for (path, name) in PAGES {
                files.push((format!("node{number}/{name}"), page(node, path).await));
            }
            files.push((format!("node{number}/openapi-version.json"), openapi(node).await));
        }
        tokio::time::sleep(self.interval).await;
        for (number, node) in (1..).zip(&nodes) {
            let text = page(node, "/metrics").await;
            files.push((format!("node{number}/metrics-2.txt"), text));
        }
        let mut asked = String::new();
        for (number, url) in (1..).zip(&common.endpoints) {
            writeln!(asked, "node{number} {}", without_user(url)).expect("a string grows");
        }
        files.push(("endpoints.txt".into(), asked));
        for url in &common.endpoints {
            // Error messages contain the URL of the node.
            let (whole, short) = (url_without_user(url), without_user(url));
            for (_, text) in &mut files {
                *text = text.replace(whole.trim_end_matches('/'), &short);
            }
        }
        if let Some(token) = crate::credentials::token(common).filter(|token| !token.is_empty()) {
            for (_, text) in &mut files {
                *text = text.replace(token.as_str(), "[token]");
            }
        }
        let now = clock_gettime(ClockId::Realtime).tv_sec;
        files.insert(0, ("MANIFEST.json".into(), manifest(&files, now)));
        let wrong =
            |error: std::io::Error| Failure::other(format!("{}: {error}", self.out.display()));
        write(&self.out, &files, now).map_err(wrong)?;
        show::line(&format!("{}: {} files", self.out.display(), files.len()))
    }
}

/// The text of a page. If the request fails, it begins with the status or the error.
async fn page(node: &Client, path: &str) -> String {
    match node.get_text(path).await {
        Ok((200, text)) => text,
        Ok((status, text)) => format!("status {status}\n{text}"),
        Err(error) => format!("error: {error}\n"),
    }
}

/// Only the versions in the API description. The rest follows from the version of the program.
async fn openapi(node: &Client) -> String {
    match node.get_text("/openapi.json").await {
        Ok((200, text)) => {
            let all: Value = serde_json::from_str(&text).unwrap_or_default();
            json!({"openapi": all["openapi"], "version": all["info"]["version"]}).to_string()
        }
        Ok((status, _)) => format!("status {status}\n"),
        Err(error) => format!("error: {error}\n"),
    }
}

/// Removes the path and the credentials from a URL.
fn without_user(url: &str) -> String {
    let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
    let host = rest.split('/').next().unwrap_or_default();
    format!("{scheme}://{}", host.rsplit('@').next().unwrap_or_default())
}

fn manifest(files: &[(String, String)], now: i64) -> String {
    let each = |(name, text): &(String, String)| json!({"name": name, "bytes": text.len(), "sha256": hex::encode(Sha256::digest(text))});
    let files: Vec<Value> = files.iter().map(each).collect();
    let all = json!({
        "unix_seconds": now, "mmapctl": VERSION, "commit": COMMIT, "files": files,
    });
    format!("{all:#}\n")
}

fn write(out: &Path, files: &[(String, String)], now: i64) -> std::io::Result<()> {
    let output = files::Output::create(out)?;
    let mut archive = tar::Builder::new(GzEncoder::new(output, Compression::default()));
    for (name, text) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(u64::try_from(text.len()).unwrap_or_default());
        header.set_mode(0o600);
        header.set_mtime(u64::try_from(now).unwrap_or_default());
        header.set_cksum();
        archive.append_data(&mut header, format!("mmapd-debug/{name}"), text.as_bytes())?;
    }
    archive.into_inner()?.finish()?.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_removed_from_urls() {
        assert_eq!(without_user("http://a:b@host:1/x"), "http://host:1");
        assert_eq!(without_user("https://host:1"), "https://host:1");
    }
}
