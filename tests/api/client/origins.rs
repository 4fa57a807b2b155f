//! Another cluster appears at a client's address.

use client::{Client, Cmp, Compare, Error, If, LockOptions, Op};

use super::{HOUR, refused, run, seconds};
use crate::support::process::{Node, free_port};
use crate::support::programs::mmapd;
use crate::support::proxy::{Backend, Proxy};

fn node(dir: &tempfile::TempDir, name: &str) -> (Node, Client) {
    let port = free_port();
    let node = Node::new(1, port, &dir.path().join(name), &["--port", &port.to_string()]);
    let client = Client::new([format!("http://{}", node.addr)]).expect("a URL");
    (node, client)
}

#[test]
fn unrelated_cluster_rejects_revisions_leases_and_fences() -> Result<(), Error> {
    let dir = tempfile::tempdir().expect("a directory");
    let (mut old, _) = node(&dir, "old");
    let (mut new, stranger) = node(&dir, "new");
    old.start();
    new.start();
    run(async {
        let proxy = Proxy::start(old.addr);
        let client = proxy.client();
        // Both clusters issue the same numbers.
        let fill = async |client: &Client, value: &'static str| {
            client.grant_as(7, HOUR).await?;
            let lock = client
                .lock("jobs", &LockOptions { lease: Some(7), ..LockOptions::default() })
                .await?;
            client.put("a", value).await?;
            Ok::<_, Error>((lock, client.put("b", value).await?.revision))
        };
        let (lock, revision) = fill(&client, "old").await?;
        assert_eq!(fill(&stranger, "new").await?, (lock.clone(), revision));
        let cache = client.cache("").await?;
        let before = cache.snapshot();
        let mut watch = client.watch().start().await?;
        let mut items = client.list().limit(1).items();
        items.next().await?;
        let session = client.session(seconds(4)).await?;
        stranger.grant_as(session.lease(), HOUR).await?;
        let swap = client.put("b", "lost").if_revision(revision);
        let txn = client.txn().when(Compare::mod_revision("b", Cmp::Eq, revision));
        let batch = client.batch().delete_if("b", If::Revision(revision));
        let past = client.get("b").at_revision(revision);

        // One wiped node among the endpoints changes nothing.
        let redundant = Client::new([proxy.url(), format!("http://{}", old.addr)])?;
        let lease = redundant.grant(HOUR).await?.id;
        proxy.switch(Backend::Node(new.addr));
        redundant.keep_alive(lease).await?;
        assert_eq!(redundant.cluster_id().as_ref(), before.cluster());

        client.get("a").await?;
        assert_eq!(client.cluster_id(), stranger.cluster_id());
        assert_eq!(cache.wait_for(revision).await.changes_since(&before).len(), 2);
        assert_eq!(refused(watch.next().await, "compacted").code, "other-cluster");
        refused(items.next().await, "compacted");
        refused(past.clone().head().await, "compacted");
        refused(past.await, "compacted");
        refused(swap.await, "precondition-failed");
        refused(txn.then(Op::delete("b")).commit().await, "precondition-failed");
        refused(batch.send().await, "precondition-failed");
        refused(client.fenced("jobs", lock.token).delete("b").await, "precondition-failed");
        refused(client.put("b", "lost").lease(7).await, "not-found");
        refused(client.revoke(7).await, "not-found");
        assert!(!client.unlock(&lock).await?);
        let renewed = client.keep_all_alive(&[7, client.grant(HOUR).await?.id]).await?;
        assert_eq!((renewed[0].ttl, renewed[1].ttl), (None, Some(HOUR)));

        session.lost().await;
        let lease = session.lease();
        session.end().await?;
        assert!(stranger.lease(lease).await?.is_some() && stranger.unlock(&lock).await?);
        Ok(())
    })
}

#[test]
fn client_follows_a_restore_and_does_not_return_to_the_predecessor() -> Result<(), Error> {
    let dir = tempfile::tempdir().expect("a directory");
    let (mut old, _) = node(&dir, "old");
    let (mut new, _) = node(&dir, "new");
    old.start();
    old.client().put("key", "saved").expect("a response");
    let backup = old.client().get("/v1/backup").expect("a backup").body;
    std::fs::write(new.dir.join("backup"), backup).expect("a file");
    let restored = mmapd(&new.dir).args(["restore", "backup"]).output().expect("mmapd");
    assert!(restored.status.success(), "{restored:?}");
    new.start();
    run(async {
        let proxy = Proxy::start(old.addr);
        let client = Client::builder([proxy.url()]).attempts(4).build()?;
        let cache = client.cache("").await?;
        let read = client.get("key").await?.expect("the key");
        let predecessor = client.cluster_id().expect("an ID");
        proxy.switch(Backend::Node(new.addr));
        let written = client.put("key", "restored").if_revision(read.mod_revision).await?;
        let snapshot = cache.wait_for(written.revision).await;
        assert!(
            snapshot.cluster().is_some_and(|it| it.continues(&predecessor) && *it != predecessor)
        );

        proxy.switch(Backend::Node(old.addr));
        for error in [client.get("key").await.err(), client.get("key").head().await.err()] {
            assert!(error.is_some_and(|it| it.to_string().contains("superseded")));
        }
        assert_eq!(cache.snapshot().get("key").expect("the key").value, "restored");
        Ok(())
    })
}
