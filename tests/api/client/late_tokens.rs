//! Waiting requests continue when their token is replaced only after it has expired.

use std::cell::Cell;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use api::accounts::NewToken;
use client::{Client, Error, LockOptions};

use super::{alone, refused, run, seconds};
use crate::support::timing::repeat_if_too_slow;

/// After a rejection, a client looks for a new token at once. This one finds it only at its next
/// attempt.
fn late_client(url: &str, current: &Arc<Mutex<String>>) -> Result<Client, Error> {
    let current = Arc::clone(current);
    let state = Mutex::new((current.lock().expect("a token").clone(), 0));
    let callback = move || {
        let current = current.lock().expect("a token");
        let (known, misses) = &mut *state.lock().expect("a state");
        *misses = if *known == *current { 0 } else { *misses + 1 };
        if *misses > 2 {
            known.clone_from(&current);
            *misses = 0;
        }
        std::future::ready(Ok::<_, Error>(known.clone()))
    };
    Client::builder([url]).token_callback(callback).deadline(seconds(5)).build()
}

async fn waiting_ticket(client: &Client) -> Result<u64, Error> {
    loop {
        if let Some(waiter) = client.lock_info("job").await?.expect("a holder").waiting.first() {
            return Ok(waiter.ticket);
        }
    }
}

#[test]
fn watches_polls_and_waiters_outlast_late_tokens_but_not_a_revoked_one() -> Result<(), Error> {
    repeat_if_too_slow(Duration::from_millis(300), |overlap| {
        let rotating_since = Cell::new(None);
        let outcome = rotate_then_revoke(overlap, &rotating_since);
        rotating_since.get().is_none_or(|since| since.elapsed() < overlap / 2).then_some(outcome)
    })
}

/// A rotation must take effect within its overlap, or the old secret counts as revoked. A slower
/// one ends the scenario, and leaves `rotating_since` set.
fn rotate_then_revoke(
    overlap: Duration,
    rotating_since: &Cell<Option<Instant>>,
) -> Result<(), Error> {
    let (server, open) = alone();
    let url = format!("http://{}", server.address);
    let root = |name: &str| NewToken {
        name: name.into(),
        roles: vec!["root".into()],
        ..NewToken::default()
    };
    run(async {
        let token = Arc::new(Mutex::new(open.create_token(&root("app")).await?.0));
        let other = open.create_token(&root("other")).await?.0;
        let admin = Client::builder([&url]).token(other).build()?;
        admin.set_auth_enabled(true).await?;
        let known = admin.put("polled", "old").await?.revision;
        let wait = seconds(60);
        let how =
            LockOptions { ttl: Some(seconds(600)), wait: Some(wait), ..LockOptions::default() };
        let held = admin.hold("job", &how).await?;
        let mut watch = late_client(&url, &token)?.watch().key("watched").start().await?;
        let (polling, waiting) = (late_client(&url, &token)?, late_client(&url, &token)?);

        let rotate = async {
            let ticket = waiting_ticket(&admin).await?;
            for _ in 0..3 {
                rotating_since.set(Some(Instant::now()));
                let hurried = admin.with_timeout(overlap / 2);
                let new = hurried.rotate_token("app", None, Some(overlap)).await?.token.0;
                rotating_since.set(None);
                let old = token.lock().expect("a token").clone();
                let expiring = Client::builder([&url]).token(old).build()?;
                refused(expiring.changed("polled", known, wait).await, "unauthenticated");
                *token.lock().expect("a token") = new;
                let revision = admin.put("watched", "new").await?.revision;
                assert_eq!(watch.next().await?.revision, revision);
            }
            held.release().await?;
            Ok((ticket, admin.put("polled", "new").await?.revision))
        };
        let (polled, guard, (ticket, revision)) = tokio::try_join!(
            polling.changed("polled", known, wait),
            waiting.hold("job", &how),
            rotate
        )?;
        assert_eq!(polled.map(|it| it.mod_revision), Some(revision));
        assert_eq!(guard.lock().ticket, ticket);

        let revoke = async {
            waiting_ticket(&admin).await?;
            admin.revoke_token("app").await
        };
        let (watched, polled, waited, revoked) = tokio::join!(
            watch.next(),
            polling.changed("polled", revision, wait),
            waiting.hold("job", &how),
            revoke
        );
        for ended in [watched.map(drop), polled.map(drop), waited.map(drop)] {
            refused(ended, "unauthenticated");
        }
        revoked
    })
}
