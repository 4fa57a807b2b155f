//! The key that is given is the key that is used, whatever its bytes are: by the client and by
//! `mmapctl`.

use crate::support;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::process::Command;

use bytes::Bytes;
use client::{Client, Cmp, Compare, Error, LockOptions, Op, OpResult};
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use settings::Config;
use support::http::Server;
use support::programs::mmapctl;

/// What URLs, proxies and shells treat specially, and some bytes that are no text.
const PARTS: [&[u8]; 26] = [
    b".", b"..", b"...", b"/", b"/", b"/../", b"%", b"%2e", b"%2E%2e", b"%2F", b"?", b"#", b"\\",
    b" ", b"\t", b"\n", b"\r", b"\x01", b"\x7f", b"\xff", b"\xc3", b"a", b"+", b"&", b"=", b";",
];

/// Different names, the same in each run. Some are those that went wrong once.
fn names(count: usize) -> BTreeMap<Bytes, Bytes> {
    let known: [&[u8]; 8] =
        [b".", b"..", b"a/../b", b"b", b"../cluster/members/1", b"a/..", b"./a", b"/"];
    let mut names: BTreeMap<Bytes, Bytes> =
        known.iter().map(|name| (Bytes::from_static(name), Bytes::from_static(name))).collect();
    let one = prop::collection::vec(prop::sample::select(&PARTS[..]), 1..9);
    let mut runner = TestRunner::deterministic();
    while names.len() < count {
        let name = Bytes::from(one.new_tree(&mut runner).expect("a name").current().concat());
        names.insert(name.clone(), name);
    }
    names
}

/// All keys with their values.
async fn stored(client: &Client) -> Result<BTreeMap<Bytes, Bytes>, Error> {
    let all = client.list().all().await?;
    Ok(all.into_iter().map(|entry| (entry.key, entry.value)).collect())
}

fn run<T>(test: impl Future<Output = Result<T, Error>>) -> T {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(test).expect("no refusal")
}

fn alone() -> (Server, String, Client) {
    let server = Server::start(Config::default());
    let url = format!("http://{}", server.address);
    let client = Client::new([url.clone()]).expect("a URL");
    (server, url, client)
}

#[test]
fn the_client_uses_the_key_that_it_is_given() {
    let (_server, _, client) = alone();
    let names = names(400);
    run(async {
        for name in names.keys() {
            assert!(client.put(name, name.clone()).only_if_absent().await?.created, "{name:?}");
        }
        assert_eq!(stored(&client).await?, names);
        for name in names.keys() {
            let entry = client.get(name).await?.expect("it is there");
            assert_eq!((&entry.key, &entry.value), (name, name));
            let raw = client.get(name).raw().await?.expect("it is there");
            assert_eq!((&raw.bytes, raw.meta.revision), (name, entry.mod_revision));
            assert_eq!(client.touch(name, None).await?.mod_revision, entry.mod_revision);
            let past = client.history(name).await?;
            assert_eq!((past.changes.len(), &past.changes[0].value), (1, name));
            let is_it = Compare::value(name, Cmp::Eq, name);
            let done = client.txn().when(is_it).then(Op::get(name)).commit().await?;
            let [OpResult::Get { items, .. }] = &done.results[..] else { panic!("{done:?}") };
            assert_eq!((done.succeeded, &items[0].key), (true, name));
        }
        for name in names.keys() {
            assert_eq!(client.delete(name).await?.deleted, 1, "{name:?}");
        }
        assert_eq!(stored(&client).await?, BTreeMap::new());
        Ok(())
    });
}

#[test]
fn the_client_takes_the_lock_that_it_is_given() {
    let (_server, _, client) = alone();
    let names = names(100);
    run(async {
        let mut locks = Vec::new();
        for name in names.keys() {
            let lock = client.lock(name, &LockOptions::default()).await?;
            assert_eq!(lock.name, name);
            client.fenced(name, lock.token).put("k", "v").await?;
            locks.push(lock);
        }
        let held = client.locks("", 1000).await?.locks;
        assert!(held.iter().map(|lock| &lock.name).eq(names.keys()));
        for lock in &locks {
            let info = client.lock_info(&lock.name).await?.expect("it is held");
            assert_eq!(info.holder.token, lock.token);
            assert!(client.unlock(lock).await?);
        }
        assert_eq!(client.locks("", 1000).await?.locks, []);
        Ok(())
    });
}

/// Runs a program to its end, and returns what it prints.
fn output(mut command: Command) -> Vec<u8> {
    let done = command.output().expect("it runs");
    let why = String::from_utf8_lossy(&done.stderr);
    assert!(done.status.success(), "{command:?}: {why}");
    done.stdout
}

#[test]
fn mmapctl_uses_the_key_that_it_is_given() {
    let (_server, url, client) = alone();
    let ctl = |args: &[&[u8]]| {
        let mut command = mmapctl(&url);
        command.args(args.iter().map(|arg| OsStr::from_bytes(arg)));
        output(command)
    };
    let names = names(24);
    for name in names.keys() {
        ctl(&[b"put", name, name]);
    }
    assert_eq!(run(stored(&client)), names);
    for name in names.keys() {
        assert_eq!(ctl(&[b"get", name]), name[..]);
        ctl(&[b"history", name]);
        ctl(&[b"del", name]);
        ctl(&[b"lock", b"run", name, b"--", b"sh", b"-c", b"exit 0"]);
    }
    assert_eq!(run(stored(&client)), BTreeMap::new());
    // The lock's name reaches the command, and from there the fence.
    let script = "mmapctl put k v --fence \"$MMAPD_FENCE\"";
    for name in [&b"../\xff:"[..], b".."] {
        ctl(&[b"lock", b"run", name, b"--", b"sh", b"-c", script.as_bytes()]);
        ctl(&[b"txn", &[b"put '", name, b"' x"].concat()]);
        assert!(run(client.get(name).into_future()).is_some(), "{name:?}");
    }
}
