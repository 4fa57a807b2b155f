//! Whoever stops waiting or holding gives the place back: sessions, guards and requests for locks
//! that are dropped, also behind a load balancer that keeps the connection of a client that is gone.

use crate::support;
use crate::support::timing::DEADLINE;

use std::io::copy;
use std::net::{TcpListener, TcpStream};
use std::process::Child;
use std::thread;
use std::time::Duration;

use client::{Client, Error, LockOptions};
use rustix::process::{Pid, Signal, kill_process};
use settings::Config;
use support::http::Server;
use support::process::wait;
use support::programs::mmapctl;

/// Much longer than any test. So nothing is free because its time is over.
const HOUR: Duration = Duration::from_hours(1);
const MINUTE: Duration = Duration::from_mins(1);

fn run<T>(test: impl Future<Output = Result<T, Error>>) -> T {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let end = runtime.block_on(async { tokio::time::timeout(DEADLINE, test).await });
    end.expect("it ends in time").expect("no refusal")
}

/// A load balancer that does not tell a node when the client is gone. Returns its URL.
fn balancer(server: &Server) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    let to = server.address;
    thread::spawn(move || {
        for client in listener.incoming() {
            let mut client = client.expect("a connection");
            let mut node = TcpStream::connect(to).expect("the node listens");
            let mut answers = node.try_clone().expect("a socket");
            let mut requests = client.try_clone().expect("a socket");
            thread::spawn(move || copy(&mut requests, &mut node));
            // This keeps the connection until the node closes it.
            thread::spawn(move || {
                drop(copy(&mut answers, &mut client));
                drop(copy(&mut answers, &mut std::io::sink()));
            });
        }
    });
    url
}

fn start() -> (Server, Client, Client) {
    let server = Server::start(Config::default());
    let direct = Client::new([format!("http://{}", server.address)]).expect("a URL");
    let balanced = Client::new([balancer(&server)]).expect("a URL");
    (server, direct, balanced)
}

async fn queue(client: &Client) -> Result<u64, Error> {
    Ok(client.lock_info("jobs").await?.map_or(0, |info| info.queue))
}

#[test]
fn a_session_that_is_dropped_ends_its_lease() {
    let (_server, direct, client) = start();
    run(async {
        let session = client.session(HOUR).await?;
        client.put("worker", "here").lease(session.lease()).await?;
        drop(session);
        client.released().await;
        assert_eq!(direct.get("worker").await?, None);
        // The creation is cancelled at any moment.
        for after in 0..20 {
            let late = Duration::from_micros(after * 300);
            drop(tokio::time::timeout(late, client.session(HOUR)).await);
        }
        client.released().await;
        assert_eq!(direct.leases(0, 100).await?.leases, []);
        Ok(())
    });
}

#[test]
fn a_guard_that_is_dropped_releases_its_lock() {
    let (_server, direct, client) = start();
    run(async {
        let how = LockOptions { ttl: Some(HOUR), wait: Some(MINUTE), ..LockOptions::default() };
        for _ in 0..3 {
            // A task that is aborted drops its guard.
            let (client, how) = (client.clone(), how.clone());
            let (sender, held) = tokio::sync::oneshot::channel();
            let task = tokio::spawn(async move {
                let guard = client.hold("jobs", &how).await;
                sender.send(guard.is_ok()).expect("somebody waits");
                std::future::pending::<()>().await;
                drop(guard);
            });
            assert!(held.await.expect("it says so"));
            task.abort();
        }
        let guard = client.hold("jobs", &how).await?;
        direct.fenced("jobs", guard.lock().token).put("k", "v").await?;
        assert!(guard.release().await?);
        assert_eq!(direct.leases(0, 100).await?.leases, []);

        // A lease of the caller goes on.
        let session = client.session(HOUR).await?;
        let how = LockOptions { lease: Some(session.lease()), ..LockOptions::default() };
        drop(client.hold("jobs", &how).await?);
        client.released().await;
        assert_eq!(direct.lock_info("jobs").await?, None);
        assert!(direct.lease(session.lease()).await?.is_some());
        session.end().await
    });
}

#[test]
fn who_stops_waiting_for_a_lock_leaves_the_queue() {
    let (_server, direct, client) = start();
    run(async {
        let held = direct.hold("jobs", &LockOptions::default()).await?;
        let session = client.session(HOUR).await?;
        let wait = Some(MINUTE);
        for (ttl, lease) in [(Some(HOUR), None), (None, Some(session.lease()))] {
            let how = LockOptions { ttl, lease, wait, owner: None };
            tokio::select! {
                lock = client.lock("jobs", &how) => panic!("{lock:?}"),
                () = async { while queue(&direct).await.expect("an answer") == 0 {} } => {}
            }
            client.released().await;
            assert_eq!(queue(&direct).await?, 0);
        }
        // The next request with the same lease gets a place of its own.
        let how = LockOptions { lease: Some(session.lease()), wait, ..LockOptions::default() };
        drop(tokio::time::timeout(Duration::from_millis(100), client.lock("jobs", &how)).await);
        let next = tokio::spawn(async move { client.lock("jobs", &how).await });
        while queue(&direct).await? == 0 {}
        assert!(held.release().await?);
        let lock = next.await.expect("no panic")?;
        assert_eq!(direct.lock_info("jobs").await?.expect("it is held").holder.token, lock.token);
        session.end().await
    });
}

#[test]
fn a_lock_that_is_taken_while_nobody_waits_any_more_is_released() {
    let (_server, direct, client) = start();
    run(async {
        let how = LockOptions { ttl: Some(HOUR), ..LockOptions::default() };
        for after in 0..20 {
            let late = Duration::from_micros(after * 300);
            if let Ok(lock) = tokio::time::timeout(late, client.lock("jobs", &how)).await {
                client.unlock(&lock?).await?;
            }
            client.released().await;
            assert_eq!(direct.lock_info("jobs").await?, None, "after {late:?}");
        }
        assert_eq!(direct.leases(0, 100).await?.leases, []);
        Ok(())
    });
}

#[test]
fn mmapctl_leaves_the_queue_when_it_is_interrupted() {
    let (server, direct, _) = start();
    let url = balancer(&server);
    let held = run(direct.lock("jobs", &LockOptions { ttl: Some(HOUR), ..LockOptions::default() }));
    for (args, code) in [
        (&["lock", "acquire", "jobs", "--ttl", "1h", "--wait", "1m"][..], 130),
        (&["lock", "run", "jobs", "--ttl", "1h", "--wait", "1m", "--", "true"], 1),
    ] {
        let mut waits: Child = mmapctl(&url).args(args).spawn().expect("it runs");
        wait("it waits", || (run(queue(&direct)) == 1).then_some(()));
        kill_process(Pid::from_child(&waits), Signal::INT).expect("our child");
        assert_eq!(waits.wait().expect("our child").code(), Some(code), "{args:?}");
        assert_eq!(run(queue(&direct)), 0, "{args:?}");
    }
    run(direct.unlock(&held));
    assert_eq!(run(direct.leases(0, 100)).leases, []);
}
