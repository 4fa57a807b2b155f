//! The request queue, timeouts, hung nodes, failing proxies, and several runtimes.

use std::task::{Context, Poll, Waker};
use std::time::Duration;

use client::{Client, Error, LockOptions, Outcome};
use tokio::task::JoinSet;

use super::{HOUR, alone, run, seconds};
use crate::support::process::Cluster;
use crate::support::proxy::{Backend, Held, Proxy};
use crate::support::timing::no_pauses;
use crate::tls::{Authority, secure};

#[test]
fn burst_of_reads_over_tls_uses_few_connections_and_loses_no_lock() -> Result<(), Error> {
    no_pauses();
    let authority = Authority::new("CA");
    let mut cluster = Cluster::new(1, "");
    let node = &mut cluster.nodes[0];
    secure(node, &authority);
    node.spawn();
    run(async {
        let proxy = Proxy::start(node.addr);
        let client = Client::builder([format!("https://{}", proxy.address)]);
        let client = client.authority(authority.pem().as_bytes())?.build()?;
        client.put("key", "value").await?;
        let options = LockOptions { ttl: Some(seconds(5)), ..LockOptions::default() };
        let guard = client.hold("jobs", &options).await?;
        let reads: JoinSet<_> = (0..10_000).map(|_| client.get("key").into_future()).collect();
        for read in reads.join_all().await {
            assert_eq!(read?.expect("the key").value, "value");
        }
        assert!(proxy.connections() < 250, "{} connections", proxy.connections());
        assert!(guard.is_alive() && guard.release().await?);
        Ok(())
    })
}

#[test]
fn locks_streams_and_long_polls_bypass_a_full_queue() -> Result<(), Error> {
    let (server, writer) = alone();
    let client = Client::builder([format!("http://{}", server.address)]);
    let client = client.max_connections(1).deadline(HOUR).build()?;
    run(async {
        let old = writer.put("key", "old").await?.revision;
        writer.put("key", "new").await?;
        // A pending read holds the only permit. Other threads may complete a read within one poll.
        let mut stalled = client.get("key").into_future();
        let mut context = Context::from_waker(Waker::noop());
        while let Poll::Ready(entry) = stalled.as_mut().poll(&mut context) {
            assert!(entry?.is_some());
            stalled = client.get("key").into_future();
        }
        let queued = client.with_timeout(Duration::from_millis(50)).put("key", "late").await;
        assert_eq!(queued.expect_err("a full queue").outcome(), Outcome::NotApplied);

        let guard = client.hold("jobs", &LockOptions::default()).await?;
        client.keep_alive(guard.lock().lease).await?;
        assert!(guard.release().await?);
        client.watch().after(old).start().await?.next().await?;
        assert!(client.changed("key", old, seconds(30)).await?.is_some());
        drop(stalled);
        client.get("key").await.map(drop)
    })
}

#[test]
fn outage_fails_the_whole_queue_and_a_timeout_reports_the_outcome() -> Result<(), Error> {
    let (server, _) = alone();
    run(async {
        let proxy = Proxy::start(server.address);
        proxy.hold(Held::Everything);
        let short = Duration::from_millis(100);
        let builder = Client::builder([proxy.url()]);
        let client = builder.clone().max_connections(1).timeout(short).deadline(short).build()?;
        let reads: JoinSet<_> = (0..1000).map(|_| client.get("key").into_future()).collect();
        assert!(reads.join_all().await.iter().all(Result::is_err));

        let client = builder.response_timeout(HOUR).deadline(HOUR).build()?;
        let error = client.with_timeout(short).put("key", "value").await.expect_err("a timeout");
        assert_eq!(error.outcome(), Outcome::Unknown);
        proxy.switch(Backend::Node(server.address));
        client.with_timeout(Duration::MAX).get("key").await.map(drop)
    })
}

#[test]
fn a_dropped_request_leaves_a_silent_node_and_a_deadline_ends_an_attempt() -> Result<(), Error> {
    let (server, writer) = alone();
    run(async {
        let proxy = Proxy::start(server.address);
        let known = writer.put("key", "value").await?.revision;
        let builder = Client::builder([proxy.url(), format!("http://{}", server.address)]);
        let builder = builder.response_timeout(HOUR).deadline(HOUR);
        let client = builder.clone().build()?;
        let wait = Duration::from_millis(150);
        client.get("key").await?;
        tokio::time::timeout(wait, client.changed("key", known, HOUR))
            .await
            .expect_err("no change");
        proxy.hold(Held::Everything);
        tokio::time::timeout(wait, client.get("key"))
            .await
            .expect_err("a long poll is no evidence");
        assert!(client.get("key").await?.is_some());

        let error =
            builder.deadline(wait).build()?.put("key", "late").await.expect_err("the deadline");
        assert!(error.is_retryable(), "{error}");
        Ok(())
    })
}

#[test]
fn cache_leaves_a_node_that_another_request_finds_hung() -> Result<(), Error> {
    let (server, writer) = alone();
    run(async {
        let proxy = Proxy::start(server.address);
        let client = Client::builder([proxy.url(), format!("http://{}", server.address)]);
        let client = client.timeout(seconds(1)).idle_timeout(HOUR).build()?;
        let cache = client.cache("").await?;
        cache.wait_for(writer.put("key", "1").await?.revision).await;
        proxy.hold(Held::Everything);
        cache.wait_for(client.put("key", "2").await?.revision).await;
        Ok(())
    })
}

#[test]
fn cache_keeps_its_error_until_the_quorum_returns() -> Result<(), Error> {
    let mut cluster = Cluster::start(2, "");
    cluster.leader_after(0);
    let client = Client::builder([format!("http://{}", cluster.nodes[0].addr)]);
    let client = client.timeout(seconds(1)).idle_timeout(seconds(3)).deadline(HOUR).build()?;
    run(async {
        client.put("key", "value").await?;
        let mut cache = client.cache("").await?;
        cluster.nodes[1].kill();
        // The survivor accepts a new stream after each failed probe.
        let mut errors_in_a_row = 0;
        while errors_in_a_row < 3 {
            cache.changed().await;
            errors_in_a_row = cache.error().map_or(0, |_| errors_in_a_row + 1);
        }
        assert_eq!(cache.snapshot().get("key").expect("the key").value, "value");
        cluster.nodes[1].spawn();
        while cache.error().is_some() {
            cache.changed().await;
        }
        Ok(())
    })
}

#[test]
fn proxy_errors_are_retried_only_at_an_endpoint_that_has_worked() -> Result<(), Error> {
    let (server, _) = alone();
    run(async {
        let proxy = Proxy::start(server.address);
        let client = Client::builder([proxy.url()]).deadline(HOUR).build()?;
        let mut watch = client.watch().start().await?;
        for status in [404, 403, 405] {
            proxy.switch(Backend::ErrorPage(status));
            assert!(!proxy.client().get("key").await.expect_err("a wrong URL").is_retryable());
            assert!(client.batch().put("key", "once").send().await.is_err());
            let before = proxy.connections();
            let recover = async {
                while proxy.connections() <= before + 6 {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
                proxy.switch(Backend::Node(server.address));
            };
            let (written, head, event, ()) =
                tokio::join!(client.put("key", "v"), client.get("a").head(), watch.next(), recover);
            assert_eq!(event?.revision, written?.revision);
            assert_eq!(head?, None);
        }
        proxy.switch(Backend::ErrorPage(413));
        assert!(!client.put("key", "v").await.expect_err("too large").is_retryable());
        Ok(())
    })
}

#[test]
fn client_works_in_a_second_runtime_and_reports_tasks_that_have_stopped() -> Result<(), Error> {
    let (server, _) = alone();
    let client = Client::builder([format!("http://{}", server.address)]).attempts(1).build()?;
    let first =
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let cache = first.block_on(client.cache(""))?;
    let guard = first.block_on(client.hold("jobs", &LockOptions::default()))?;
    run(client.put("key", "while the first runtime is idle").into_future())?;
    assert!(!cache.has_stopped());
    drop(first);
    assert!(cache.has_stopped() && cache.error().is_some() && !guard.is_alive());
    run(client.get("key").into_future()).map(drop)
}
