//! The witness's store in a real directory, and against a scripted cloud.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::path::Path;
use std::sync::{Barrier, mpsc};
use std::thread;

use super::*;
use crate::cloud::Access;
use crate::destination::{Destination, Service};

fn in_directory(path: &Path) -> WitnessStore {
    let destination = Destination::new(path.to_str().unwrap(), &Default::default()).unwrap();
    WitnessStore::new(Bucket::open(destination).unwrap(), "").unwrap()
}

fn name(id: u64, number: u64) -> Name {
    Name { id, number }
}

/// Repeats a request that has timed out on a busy machine.
fn patiently<T>(mut request: impl AsyncFnMut() -> Result<T, String>) -> Result<T, String> {
    loop {
        match runtime().block_on(request()) {
            Err(why) if why.contains("did not respond") => {}
            result => return result,
        }
    }
}

/// A store with the backups' timeout, for creates that a test cannot repeat.
fn without_short_timeout(path: &Path) -> WitnessStore {
    let destination = Destination::new(path.to_str().unwrap(), &Default::default()).unwrap();
    WitnessStore { bucket: Bucket::open(destination).unwrap(), ..in_directory(path) }
}

#[test]
fn each_race_of_two_creates_has_one_winner() {
    let dir = tempfile::tempdir().unwrap();
    let names: Vec<_> = (1..=100).map(|number| name(7, number).to_string()).collect();
    let start = Barrier::new(2);
    let race = |writer: &'static str| -> Vec<bool> {
        let store = without_short_timeout(dir.path());
        let create = |name: &String| {
            start.wait();
            runtime().block_on(store.create(name, writer.into())).is_ok()
        };
        names.iter().map(create).collect()
    };
    let (first, second) = thread::scope(|scope| {
        let first = scope.spawn(|| race("first"));
        let second = race("second");
        (first.join().unwrap(), second)
    });
    let store = in_directory(dir.path());
    for (at, name) in names.iter().enumerate() {
        assert_ne!(first[at], second[at], "{name}");
        let winner = if first[at] { "first" } else { "second" };
        assert_eq!(patiently(async || store.get(name).await), Ok(Some(winner.into())));
    }
    let files = fs::read_dir(dir.path().join(Name::directory(7))).unwrap();
    assert_eq!(files.count(), names.len(), "no temporary file remains");
}

#[test]
fn a_missing_root_is_an_error_and_is_never_created() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().join("cluster");
    let store = in_directory(&root);
    let marker = Name::marker(7).to_string();
    for error in [
        patiently(async || store.create(&marker, Bytes::new()).await).unwrap_err(),
        patiently(async || store.get(&marker).await).unwrap_err(),
        patiently(async || store.list(Some(7), 2).await).unwrap_err(),
        patiently(async || store.list(None, 2).await).unwrap_err(),
    ] {
        assert!(error.ends_with("does not exist; is it mounted?"), "{error}");
    }
    fs::create_dir(&root).unwrap();
    assert_eq!(patiently(async || store.get(&marker).await), Ok(None));
    assert_eq!(patiently(async || store.list(Some(7), 2).await), Ok(Vec::new()));
}

#[test]
fn a_listing_begins_with_the_marker_and_the_newest_record_and_omits_other_files() {
    let dir = tempfile::tempdir().unwrap();
    let store = without_short_timeout(dir.path());
    let all = [name(7, 0), name(7, 10), name(7, 9), name(7, 1), name(8, 0), name(8, 1)];
    let strays = ["00", "incomplete.1.part", "nested/0"].map(|it| Name::directory(7) + "/" + it);
    for name in all.iter().rev().map(Name::to_string).chain(strays).chain(["log/1".into()]) {
        runtime().block_on(store.create(&name, Bytes::new())).unwrap();
    }
    let list = |id, limit| runtime().block_on(store.list(id, limit)).unwrap();
    assert_eq!(list(None, usize::MAX), all);
    assert_eq!(list(Some(7), 2), all[..2]);
    assert_eq!(list(Some(8), 3), all[4..]);
    let deleted = [name(7, 10), name(7, 11)].map(|it| it.to_string());
    runtime().block_on(store.delete(&deleted)).unwrap();
    assert_eq!(list(Some(7), 2), [name(7, 0), name(7, 9)]);
}

/// A store whose service responds to each request with `respond(head)`, and the heads that it has
/// received, in lower case. After the status 0, the service stays silent.
fn in_cloud(
    url: &str,
    respond: fn(&str) -> (u16, String),
) -> (WitnessStore, mpsc::Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let (received, heads) = mpsc::channel();
    thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = BufReader::new(stream.unwrap());
            let mut head = String::new();
            while stream.read_line(&mut head).is_ok_and(|bytes| bytes > "\r\n".len()) {}
            let head = head.to_lowercase();
            let (status, body) = respond(&head);
            drop(received.send(head));
            if status != 0 {
                let length = body.len();
                let fields = format!("connection: close\r\netag: x\r\ncontent-length: {length}");
                drop(write!(stream.get_mut(), "HTTP/1.1 {status} X\r\n{fields}\r\n\r\n{body}"));
            }
            drop(stream.read_to_end(&mut Vec::new()));
        }
    });
    let keys = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AZURE_STORAGE_KEY"];
    let env = |name: &str| keys.contains(&name).then(|| "a2V5".to_owned());
    let settings = settings::Backup { endpoint, ..Default::default() };
    let service = Service::Cloud(Box::new(Access::parse(url, &settings, &env).unwrap()));
    let bucket = Bucket::open(Destination { url: url.into(), service }).unwrap();
    (WitnessStore::new(bucket, "").unwrap(), heads)
}

#[test]
fn a_create_in_a_cloud_is_conditional_and_is_never_retried() {
    for url in ["s3://bucket/prefix", "az://account/container/prefix"] {
        let (store, heads) = in_cloud(url, |_| (503, String::new()));
        let mut attempts = 0;
        let created = patiently(async || {
            attempts += 1;
            store.create("witness/x", "record".into()).await
        });
        assert!(created.as_ref().is_err_and(|why| why.contains("503")), "{created:?}");
        let heads: Vec<_> = heads.try_iter().collect();
        assert!(heads.len() <= attempts, "{heads:?}");
        assert!(heads.last().unwrap().contains("if-none-match: *"), "{heads:?}");
    }
}

#[test]
fn touching_an_object_that_exists_succeeds_only_with_the_permission_to_create_it() {
    fn error(status: u16, code: &str) -> (u16, String) {
        (status, format!("<Error><Code>{code}</Code></Error>"))
    }
    let (s3, azure) = ("s3://bucket/prefix", "az://account/container/prefix");
    let check = |url, respond, is_permitted| {
        let (store, _heads) = in_cloud(url, respond);
        let touched = patiently(async || store.touch("witness/x").await);
        assert_eq!(touched.is_ok(), is_permitted, "{:?}: {touched:?}", respond(""));
        assert!(patiently(async || store.create("witness/x", Bytes::new()).await).is_err());
    };
    check(s3, |_| error(412, "PreconditionFailed"), true);
    check(s3, |_| error(403, "AccessDenied"), false);
    check(azure, |_| error(409, "BlobAlreadyExists"), true);
    check(azure, |_| error(403, "UnauthorizedBlobOverwrite"), true);
    check(azure, |_| error(403, "AuthorizationPermissionMismatch"), false);
    check(azure, |_| error(409, "ContainerBeingDeleted"), false);
}

#[test]
fn touching_a_file_leaves_it_as_it_is() {
    let dir = tempfile::tempdir().unwrap();
    let store = without_short_timeout(dir.path());
    runtime().block_on(store.create("witness/x", "first".into())).unwrap();
    runtime().block_on(store.touch("witness/x")).unwrap();
    assert_eq!(fs::read(dir.path().join("witness/x")).unwrap(), b"first");
    assert_eq!(fs::read_dir(dir.path().join("witness")).unwrap().count(), 1);
    assert!(runtime().block_on(store.touch("witness/x/y")).is_err(), "it is not a directory");
}

#[test]
fn a_silent_cloud_is_given_up_after_two_seconds() {
    let (store, _heads) = in_cloud("s3://bucket/prefix", |_| (0, String::new()));
    let error = runtime().block_on(store.get("witness/x")).unwrap_err();
    assert!(error.ends_with("did not respond in 2s"), "{error}");
}

/// A page of an S3 listing that is followed by the page `next`.
fn page(names: &[Name], next: &str) -> (u16, String) {
    let fields = "<Size>0</Size><LastModified>2030-01-01T00:00:00Z</LastModified>";
    let object = |name| format!("<Contents><Key>prefix/{name}</Key>{fields}</Contents>");
    let objects: String = names.iter().map(object).collect();
    let token = format!("<NextContinuationToken>{next}</NextContinuationToken>");
    (200, format!("<ListBucketResult>{objects}{token}</ListBucketResult>"))
}

#[test]
fn a_listing_of_a_cloud_reads_only_the_pages_that_it_needs() {
    let (store, _heads) = in_cloud("s3://bucket/prefix", |head| {
        match head.split_once("continuation-token=").and_then(|(_, rest)| rest.get(..1)) {
            None => page(&[name(7, 0)], "a"),
            Some("a") => page(&[], "b"),
            Some("b") => page(&[name(7, 9), name(7, 8)], "c"),
            Some(_) => (403, String::new()),
        }
    });
    assert_eq!(patiently(async || store.list(Some(7), 2).await), Ok(vec![name(7, 0), name(7, 9)]));
    assert!(patiently(async || store.list(Some(7), 4).await).unwrap_err().contains("403"));
}

#[test]
fn a_partial_listing_in_no_order_is_an_error() {
    let (store, _heads) = in_cloud("s3://bucket/prefix", |_| page(&[name(7, 1), name(7, 0)], "a"));
    let error = patiently(async || store.list(Some(7), 2).await).unwrap_err();
    assert_eq!(error, "s3://bucket does not list its objects in order");
}
