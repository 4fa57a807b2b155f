//! A guard notices that somebody else has released its lock.

use std::time::{Duration, Instant};

use client::{Client, Error, LockOptions};

use super::{HOUR, refused, run, seconds};
use crate::access::auth::guarded;
use crate::support::timing::repeat_if_too_slow;

#[test]
fn eviction_is_noticed_with_every_kind_of_lease_and_only_the_lock_permission() -> Result<(), Error>
{
    repeat_if_too_slow(seconds(5), |ttl| evict(ttl).transpose())
}

/// Returns `None` if so much time passed that a lease may have expired.
fn evict(ttl: Duration) -> Result<Option<()>, Error> {
    let server = guarded();
    let builder = Client::builder([format!("http://{}", server.address)]);
    let admin = builder.clone().token("admin-token").build()?.scoped("jobs/");
    let client = builder.token("worker-token").build()?.scoped("jobs/");
    run(async {
        let options = |lease| LockOptions { ttl: Some(ttl), lease, ..LockOptions::default() };
        let start = Instant::now();
        let observed = async {
            let session = client.session(ttl).await?;
            let kept = client.hold("kept", &options(Some(session.lease()))).await?;
            let mut guards = Vec::new();
            for lease in [None, Some(session.lease()), Some(client.grant(HOUR).await?.id)] {
                let guard = client.hold(format!("{lease:?}"), &options(lease)).await?;
                guards.push((guard.is_alive() && admin.unlock(guard.lock()).await?, guard));
            }
            for (_, guard) in &guards {
                guard.lost().await;
            }
            Ok::<_, Error>((session.is_alive() && kept.is_alive(), session, kept, guards))
        }
        .await;
        if start.elapsed() >= ttl * 3 / 4 {
            return Ok(None);
        }
        let (others_are_alive, session, kept, guards) = observed?;
        assert!(others_are_alive);
        for (was_held, guard) in guards {
            assert!(was_held && guard.is_evicted() && !guard.is_alive());
            refused(guard.fenced().grant(ttl).await, "precondition-failed");
            assert!(!guard.release().await?);
        }
        session.end().await?;
        assert!(!kept.is_alive());
        kept.lost().await;
        Ok(Some(()))
    })
}
