//! A process with its own instance of the Rust client. This file must also compile with the client
//! of version 0.5.0.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use client::{Client, LockOptions};

use super::{CACHED_PREFIX, Options, Process, VERSION_KEY, retry};

pub(super) async fn run(options: &Options, process: &Process) {
    let builder = Client::builder(options.nodes.iter().map(|node| format!("https://{node}")));
    let ca = std::fs::read(&options.cacert).expect("--cacert names a file");
    let client = builder.token(&options.token).authority(&ca).expect("a CA").build().expect("URLs");
    let mut cache = retry(|| client.cache(CACHED_PREFIX)).await;
    let follow = async {
        loop {
            process.cache_version(&cache.snapshot().get(VERSION_KEY).expect("a version").value);
            cache.changed().await;
        }
    };
    let stay_registered = async {
        loop {
            let session = retry(|| client.session(process.ttl)).await;
            tokio::select! {
                () = session.lost() => process.lose_lease(),
                () = use_lease(&client, process, session.lease()) => {}
            }
        }
    };
    tokio::join!(follow, stay_registered);
}

async fn use_lease(client: &Client, process: &Process, lease: u64) {
    retry(|| client.put(&process.key, "up").lease(lease)).await;
    process.registered.store(1, Relaxed);
    let Some(name) = &process.lock else { return std::future::pending().await };
    let how = LockOptions { lease: Some(lease), wait: Some(Duration::MAX), ..Default::default() };
    loop {
        let guard = retry(|| client.hold(name, &how)).await;
        process.holding.store(1, Relaxed);
        guard.lost().await;
        process.lose_lock();
    }
}
