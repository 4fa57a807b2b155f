//! A guard notices that somebody else has released its lock.

use std::time::Duration;

use client::{Client, Error, LockOptions};

use super::{HOUR, refused, run, seconds};
use crate::auth::guarded;
use crate::support::timing::{if_within, repeat_if_too_slow};

#[test]
fn eviction_is_noticed_with_every_kind_of_lease_and_only_the_lock_permission() -> Result<(), Error>
{
    repeat_if_too_slow(seconds(5), |ttl| if_within(ttl * 3 / 4, || evict(ttl)))
}

fn evict(ttl: Duration) -> Result<(), Error> {
    let server = guarded();
    let builder = Client::builder([format!("http://{}", server.address)]);
    let admin = builder.clone().token("admin-token").build()?.scoped("jobs/");
    let client = builder.token("worker-token").build()?.scoped("jobs/");
    run(async {
        let options = |lease| LockOptions { ttl: Some(ttl), lease, ..LockOptions::default() };
        let session = client.session(ttl).await?;
        let kept = client.hold("kept", &options(Some(session.lease()))).await?;
        let mut guards = Vec::new();
        for lease in [None, Some(session.lease()), Some(client.grant(HOUR).await?.id)] {
            let guard = client.hold(format!("{lease:?}"), &options(lease)).await?;
            assert!(guard.is_alive() && admin.unlock(guard.lock()).await?);
            guards.push(guard);
        }
        for guard in guards {
            guard.lost().await;
            assert!(guard.is_evicted() && !guard.is_alive());
            refused(guard.fenced().grant(ttl).await, "precondition-failed");
            assert!(!guard.release().await?);
        }
        assert!(session.is_alive() && kept.is_alive());
        session.end().await?;
        assert!(!kept.is_alive());
        kept.lost().await;
        Ok(())
    })
}
