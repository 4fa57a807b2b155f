//! A JWT issuer that keeps replacing one of its keys, and leaders that fetch them slowly, as in
//! `service/src/accounts/issuer_keys.rs`. The stored keys are never replaced with older ones.

use std::sync::LazyLock;

use bytes::Bytes;
use credentials::auth::jwt::{PublicKey, parse_keys};
use credentials::auth::{Accounts, Binding, Issuer, KeySource};
use serde_json::json;
use state::{Catalog, Table};
use testing::jwt::{SIGNERS, Signer};

use super::tasks::Task;
use super::{accounts, catalog};

/// The name and `iss` of the issuer, and the name and `sub` of its binding.
const NAME: &str = "pods";
const AUDIENCE: &str = "mmapd";
const KEY_LIFETIME_US: u64 = 1_000_000;

/// Its binding and its key are never removed.
pub(super) static CLIENT_JWT: LazyLock<String> = LazyLock::new(|| sign(SIGNERS[0], NAME, NAME));

/// The signature is random, so nothing else in a run may depend on the token's text.
pub(super) fn sign(signer: Signer, iss: &str, subject: &str) -> String {
    signer.token(&json!({"iss": iss, "aud": AUDIENCE, "sub": subject, "exp": u32::MAX}))
}

pub(super) fn with_fixed_keys(iss: &str, signers: &[Signer]) -> Issuer {
    let keys: Vec<_> = signers.iter().map(|signer| signer.jwk()).collect();
    let keys = parse_keys(&json!({"keys": keys}).to_string()).expect("valid keys");
    Issuer { iss: iss.into(), audience: AUDIENCE.into(), keys, ..Issuer::default() }
}

pub(super) fn bind(
    accounts: &mut Accounts,
    issuer: &str,
    name: &str,
    subject: &str,
    role: Option<&str>,
) {
    let binding = Binding {
        issuer: issuer.into(),
        claims: [("/sub".into(), subject.into())].into(),
        roles: role.into_iter().map(Into::into).collect(),
        owner: subject.into(),
        ..Binding::default()
    };
    accounts.set_binding(name, binding).expect("a valid binding");
}

/// Sets the issuer and the bindings of [`CLIENT_JWT`]. Fetched keys are kept.
pub(super) fn configure(accounts: &mut Accounts) {
    let source = Some(KeySource::default());
    let issuer = Issuer { source, ..with_fixed_keys(NAME, &SIGNERS[..1]) };
    accounts.set_issuer(NAME, issuer).expect("a valid issuer");
    bind(accounts, NAME, NAME, NAME, None);
    // The primary binding has no role, so the client depends on both.
    bind(accounts, NAME, "all-pods", NAME, Some("app"));
}

/// The ID of the second key is its serial number.
fn published_keys(now_us: u64) -> Vec<PublicKey> {
    let mut keys = with_fixed_keys(NAME, &SIGNERS[..2]).keys;
    keys[1].kid = Some((now_us / KEY_LIFETIME_US).to_string());
    keys
}

fn serial_number(keys: &[PublicKey]) -> Option<u64> {
    keys.get(1)?.kid.as_ref()?.parse().ok()
}

/// Starts fetches on the leader. They continue if it is deposed.
pub(super) async fn schedule_fetches(task: Task) {
    while task.is_chaos() {
        let started = task.with(|sim| {
            let Some(node) = sim.leader() else { return };
            sim.spawn(Some(node), async move |task| _ = refresh(&task, node).await);
        });
        started.await;
        task.sleep(task.below(KEY_LIFETIME_US)).await;
    }
}

async fn refresh(task: &Task, node: usize) -> Option<()> {
    let read = || task.read(node, move |sim| accounts::stored(&sim.local_view(node)?));
    let before = read().await?.1.issuers.remove(NAME)?;
    let keys = Some(published_keys(task.now_us())).filter(|keys| *keys != before.keys)?;
    task.sleep(task.below(if task.fails(2) { 4 * KEY_LIFETIME_US } else { 50_000 })).await;

    let (version, mut accounts) = read().await?;
    let is_outdated = serial_number(&keys) < serial_number(&accounts.issuers[NAME].keys);
    task.with(move |sim| sim.report.outdated_fetches += u64::from(is_outdated)).await;
    if !accounts.store_keys(NAME, &before, &keys) {
        return None;
    }
    let mut rows = accounts.encode::<Bytes>();
    rows.retain(|name, _| *name == format!("issuer/{NAME}"));
    if catalog::commit(task, node, Table::Accounts, Catalog { version, rows }).await? && is_outdated
    {
        task.with(|sim| sim.wrong = Some("a slow fetch brings back a withdrawn key".into())).await;
    }
    Some(())
}
