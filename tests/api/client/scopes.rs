//! A client that is scoped to a prefix neither sees nor changes the keys around it.

use client::{Compare, Entry, Error, Line, LockOptions, Op, OpResult};

use super::{HOUR, alone, refused, run};

fn keys<'a>(entries: impl IntoIterator<Item = &'a Entry>) -> Vec<String> {
    entries.into_iter().map(|it| String::from_utf8_lossy(&it.key).into_owned()).collect()
}

#[test]
fn scoped_keys_are_relative_in_arguments_and_results() -> Result<(), Error> {
    let (_server, root) = alone();
    run(async {
        for suffix in [&b"p/"[..], b"\xff\xff", b"/../"] {
            let app = root.scoped("ap").scoped(suffix);
            let mut watch = app.watch().with_prev().start().await?;
            let cache = app.cache("").await?;
            root.put("a", "outside").await?;
            let start = root.put("z", "outside").await?.revision;
            assert!(app.batch().put("a", "1").put("dir/b", "2").send().await?.is_done());
            assert!(root.get([b"ap", suffix, b"a"].concat()).await?.is_some());
            let written = app.put("a", "3").with_prev().await?;
            assert_eq!(keys(&written.prev), ["a"]);
            assert_eq!(keys(&app.get("a").await?), ["a"]);
            assert_eq!(keys(&app.changed("a", start, HOUR).await?), ["a"]);
            assert_eq!(watch.next().await?.changes[0].key, "a");
            assert_eq!(keys(cache.wait_for(written.revision).await.entries()), ["a", "dir/b"]);

            assert_eq!(keys(&app.list().limit(1).descending().all().await?), ["dir/b", "a"]);
            assert_eq!(app.list().prefix("").range("", "zz").count().await?, 2);
            assert_eq!(app.list().delimiter("/").page().await?.prefixes, ["dir/"]);
            assert!(app.list().range("a", "z").delimiter("/").page().await.is_err());
            let mut lines = app.list().prefix("d").delimiter("/").lines().await?;
            assert_eq!(lines.next().await?, Some(Line::Prefix("dir/".into())));
            assert_eq!(app.history("a").await?.changes[0].value, "3");
            assert_eq!(app.revisions("").await?.items[0].key.as_deref(), Some("a"));
            assert_eq!(keys(&app.diff("", start, None).next().await?.expect("a change").to), ["a"]);

            refused(app.delete_prefix("").await, "bad-request");
            refused(app.delete_range("", "z").await, "bad-request");
            assert!(app.txn().then(Op::delete_prefix("")).commit().await.is_err());
            let txn = app.txn().when(Compare::exists("z", false)).then(Op::get_prefix(""));
            let done = txn.then(Op::delete_range("", "b").with_prev()).commit().await?;
            let [OpResult::Get { items, .. }, OpResult::Delete { prev, .. }] = &done.results[..]
            else {
                panic!("{done:?}")
            };
            assert_eq!(keys(items), ["a", "dir/b"]);
            assert_eq!(keys(prev), ["a"]);
            assert_eq!(app.delete_all().await?.deleted, 1);
            assert_eq!(keys(&root.list().all().await?), ["a", "z"]);
        }
        Ok(())
    })
}

#[test]
fn scoped_locks_and_attached_keys_are_relative() -> Result<(), Error> {
    let (_server, root) = alone();
    let app = root.scoped("app/");
    run(async {
        let guard = app.hold("jobs", &LockOptions::default()).await?;
        let lock = guard.lock().clone();
        for name in ["a", "jobs", "z"] {
            root.lock(name, &LockOptions::default()).await?;
            root.put(name, "outside").lease(lock.lease).await?;
        }
        assert!(lock.name == "jobs" && root.lock_info("app/jobs").await?.is_some());
        assert_eq!(app.lock_info("jobs").await?.expect("a holder").holder, lock);
        app.fenced("jobs", lock.token).put("key", "value").lease(lock.lease).await?;
        assert_eq!(
            app.lease(lock.lease).await?.and_then(|it| it.attached),
            Some(vec!["key".into()])
        );
        let page = app.locks("", 2).await?;
        assert_eq!((page.locks, page.more), (vec![lock], false));
        assert!(guard.release().await?);
        Ok(())
    })
}
