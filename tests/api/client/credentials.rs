//! Tokens and certificates that change while a client or `mmapctl` runs.

use std::fs;
use std::process::Stdio;
use std::sync::atomic::{AtomicUsize, Ordering};

use client::{Client, Error};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

use super::{refused, run};
use crate::access::auth::guarded;
use crate::support::process::Cluster;
use crate::support::programs::mmapctl;
use crate::tls::{Authority, secure, write};

fn async_mmapctl(url: &str, args: &[&str]) -> Command {
    let mut command = Command::from(mmapctl(url));
    command.args(args).kill_on_drop(true);
    command
}

#[test]
fn token_file_is_reloaded_and_invalid_contents_are_ignored() -> Result<(), Error> {
    let server = guarded();
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("token");
    let builder = Client::builder([format!("http://{}", server.address)]).attempts(1);
    assert!(builder.clone().token_file(&file).is_err());
    fs::write(&file, "over-token").expect("a file");
    let client = builder.token_file(&file)?.build()?;
    assert!(!format!("{client:?}").contains("over-token"));
    run(async {
        for invalid in ["", "\n", "two\nlines"] {
            fs::write(&file, invalid).expect("a file");
            refused(client.get("public/key").head().await, "unauthenticated");
        }
        fs::write(&file, "\u{feff}app-token\r\n").expect("a file");
        assert_eq!(client.whoami().await?.name.as_deref(), Some("app"));
        fs::write(&file, "reader-token").expect("a file");
        while client.whoami().await?.name.as_deref() != Some("reader") {}
        Ok(())
    })
}

#[test]
fn token_callback_is_called_again_after_an_error_or_a_rejection() -> Result<(), Error> {
    let server = guarded();
    let calls = AtomicUsize::new(0);
    let results = [Err("unavailable"), Ok("over-token"), Ok("app-token")];
    let next = move || {
        std::future::ready(results[calls.fetch_add(1, Ordering::Relaxed)].map(String::from))
    };
    let client = Client::builder([format!("http://{}", server.address)]).token_callback(next);
    run(client.build()?.put("app/key", "value").into_future()).map(drop)
}

#[test]
fn mmapctl_prefers_the_token_to_its_file_and_reloads_the_file() -> Result<(), Error> {
    let server = guarded();
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("token");
    run(async {
        let url = format!("http://{}", server.address);
        let mut whoami = async_mmapctl(&url, &["whoami"]);
        let missing = whoami.env("MMAPD_TOKEN_FILE", "pasted").output().await.expect("mmapctl");
        let message = String::from_utf8_lossy(&missing.stderr);
        assert_eq!(missing.status.code(), Some(2));
        assert!(message.contains("MMAPD_TOKEN_FILE") && !message.contains("pasted"), "{message}");
        assert!(
            whoami
                .env("MMAPD_TOKEN", "app-token")
                .output()
                .await
                .expect("mmapctl")
                .status
                .success()
        );

        // The command empties the file. The token that follows may not renew the lease.
        fs::write(&file, "worker-token\n").expect("a file");
        let script = ": >token; read never";
        let args = ["lock", "run", "jobs/a", "--ttl", "4s", "--", "/bin/sh", "-c", script];
        let mut job = async_mmapctl(&url, &args);
        job.current_dir(&dir).env("MMAPD_TOKEN_FILE", "token");
        let mut job = job.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("mmapctl");
        let mut messages = BufReader::new(job.stderr.take().expect("a pipe")).lines();
        let warning = messages.next_line().await.expect("text").expect("a warning");
        assert!(warning.contains("keeping the previous credentials"), "{warning}");
        fs::write(&file, "nobody-token").expect("a file");
        let error = messages.next_line().await.expect("text").expect("an error");
        assert!(error.contains("the lock may be lost"), "{error}");
        Ok(())
    })
}

#[test]
fn new_ca_and_certificate_files_are_used_by_the_client_and_mmapctl() -> Result<(), Error> {
    let mut cluster = Cluster::new(1, "[tls]\nrequire_client_cert = true\n");
    let node = &mut cluster.nodes[0];
    let dir = tempfile::tempdir().expect("a directory");
    let file = |name| dir.path().join(name);
    let old = Authority::new("old");
    secure(node, &old);
    write(dir.path(), &old.sign("app"), Some(&old.pem()));
    node.spawn();
    let url = format!("https://{}", node.addr);
    let client = Client::builder([&url]).authority_file(file("ca.pem"))?;
    let client = client.certificate_files(file("cert.pem"), file("key.pem"))?.build()?;
    run(async {
        let before = (client.put("key", "first").await?.revision - 1).to_string();
        let mut watch =
            async_mmapctl(&url, &["watch", "--after", &before, "-oraw", "--timeout=50s"]);
        watch.args(["--cacert=ca.pem", "--cert=cert.pem", "--cert-key=key.pem"]).current_dir(&dir);
        let mut watch =
            watch.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().expect("mmapctl");
        let mut values = BufReader::new(watch.stdout.take().expect("a pipe")).lines();
        assert_eq!(values.next_line().await.expect("text").as_deref(), Some("first"));

        let new = Authority::new("new");
        node.kill();
        write(&node.dir, &new.sign("node 1"), Some(&new.pem()));
        node.spawn();
        write(dir.path(), &new.sign("app"), Some(&new.pem()));
        client.put("key", "second").await?;
        assert_eq!(values.next_line().await.expect("text").as_deref(), Some("second"));
        Ok(())
    })
}
