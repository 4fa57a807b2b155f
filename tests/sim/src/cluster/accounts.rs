//! An administrator who replaces one token with the next, and clients who keep using both. Some
//! tokens are JWTs, which are revoked by removing their binding or their signing key.
//!
//! No write, renewal or linearizable read succeeds that began after the revocation of its token was
//! acknowledged. No read at all returns a state in which its token is revoked.

use std::sync::LazyLock;

use credentials::auth::jwt::Jwt;
use credentials::auth::{Accounts, AuthStore, Caller, Hash, Kind, Right, Verb};
use state::{Table, View};
use testing::jwt::SIGNERS;

use super::requests::{Consistency, Operation, Origin, Response};
use super::*;

/// In the tokens file, with all permissions and therefore without an owner.
pub(super) const OPERATOR_TOKEN: &str = "operator";
/// In the tokens file, with an owner.
pub(super) const FILE_TOKEN: &str = "file";
/// In the replicated accounts from their first version on, and never revoked.
pub(super) const ACCOUNT_TOKEN: &str = "account";

/// Only revoked tokens write this key, and nobody deletes it.
const FORBIDDEN_KEY: &[u8] = b"revoked";

pub(super) fn tokens_file() -> AuthStore {
    static PARSED: LazyLock<AuthStore> = LazyLock::new(|| {
        let [operator, file] = [OPERATOR_TOKEN, FILE_TOKEN].map(|it| Hash::of(it.as_bytes()));
        let text = format!(
            r#"
            roles = [
                {{ name = "app", rights = [{{ verbs = ["read", "write"], prefix = "" }}] }},
                {{ name = "admin", rights = [{{ verbs = ["operate"] }}] }},
            ]
            tokens = [
                {{ name = "operator", sha256 = "{operator}", roles = ["app", "admin"] }},
                {{ name = "file", sha256 = "{file}", roles = ["app"], owner = "team" }},
            ]
            "#
        );
        AuthStore::parse(&text).expect("a valid tokens file")
    });
    PARSED.clone()
}

/// Tries the stored tokens and the cached JWTs first, as the service does.
pub(super) fn authenticate(access: &AuthStore, token: &str) -> Option<Caller> {
    let known = access.identify(Some(&format!("Bearer {token}")), None, 0).ok();
    known.or_else(|| access.verify_jwt(&Jwt::parse(token, 0).ok()?, 0).ok())
}

/// What the administrator removes to revoke a token.
#[derive(Clone, Copy, Debug)]
enum Removal {
    Binding,
    SigningKey,
    Token,
}

impl Removal {
    const CYCLE: [Self; 3] = [Self::Binding, Self::SigningKey, Self::Token];
}

/// Each count is indexed by [`Removal`].
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct RevocationReport {
    /// Requests that valid tokens completed.
    uses: [u64; 3],
    /// Rejections of revoked tokens.
    rejections: [u64; 3],
    /// Writes with a revoked token that an outdated node had authorized.
    late_rejections: [u64; 3],
}

impl RevocationReport {
    pub(crate) fn add(&mut self, other: &Self) {
        for index in 0..Removal::CYCLE.len() {
            self.uses[index] += other.uses[index];
            self.rejections[index] += other.rejections[index];
            self.late_rejections[index] += other.late_rejections[index];
        }
    }

    pub(crate) fn assert_exercised(&self, seeds: u64) {
        let all_exceed = |counts: [u64; 3], least| counts.iter().all(|count| *count > least);
        assert!(all_exceed(self.uses, seeds / 3), "valid tokens were accepted: {self:?}");
        assert!(all_exceed(self.rejections, seeds), "revoked tokens were rejected: {self:?}");
        assert!(all_exceed(self.late_rejections, seeds / 10), "nodes were outdated: {self:?}");
    }
}

/// Tokens are numbered from 1. Each change of the accounts revokes one and creates the next.
#[derive(Debug, Default)]
pub(super) struct Revocations {
    /// When the revocation of each token was acknowledged.
    acknowledged_us: BTreeMap<u64, u64>,
    /// Each JWT is signed once, so that nodes find it in their caches.
    jwts: BTreeMap<u64, String>,
}

impl Revocations {
    /// Whether [`ACCOUNT_TOKEN`] exists.
    pub(super) fn has_accounts(&self) -> bool {
        !self.acknowledged_us.is_empty()
    }
}

fn name_of(token: u64) -> String {
    format!("t{token}")
}

/// The number of the token that is valid in `accounts`; 0 if there is none yet. A JWT has an unused
/// stored token with its number.
fn valid_token(accounts: &Accounts) -> u64 {
    accounts.tokens.keys().find_map(|name| name.strip_prefix('t')?.parse().ok()).unwrap_or(0)
}

/// Each cycle has its own `iss`, so that the next one does not make its JWTs valid again.
fn iss_of(token: u64) -> String {
    format!("ci-{}", token / Removal::CYCLE.len() as u64)
}

fn set_tokens(accounts: &mut Accounts, token: u64) {
    accounts.enabled = true;
    let right = Right { verbs: vec![Verb::Read, Verb::Write], range: KeyRange::ALL };
    accounts.roles.entry("app".into()).or_default().grant(&right);
    accounts.tokens.clear();
    for name in [ACCOUNT_TOKEN.into(), name_of(token)] {
        accounts.add(Kind::Token, &name).expect("a new name");
        let account = accounts.account(Kind::Token, &name).expect("it was added");
        account.sha256 = Some(Hash::of(name.as_bytes()));
        account.roles.insert("app".into());
    }
}

/// Makes `token` the only valid one. A JWT loses either its binding or its key, and keeps the other.
fn set_jwt_login(accounts: &mut Accounts, token: u64, next: Removal) {
    let signers = if matches!(next, Removal::Token) { &SIGNERS[..1] } else { &SIGNERS[..2] };
    let issuer = issuer::with_fixed_keys(&iss_of(token), signers);
    // An issuer's former name has no bindings. It must neither take its tokens nor keep a key valid.
    let renamed = issuer::with_fixed_keys(&iss_of(token), &SIGNERS[..2]);
    accounts.set_issuer("renamed", renamed).expect("a valid issuer");
    accounts.set_issuer("ci", issuer).expect("a valid issuer");
    issuer::bind(accounts, "ci", "permanent", "permanent", Some("app"));
    if matches!(next, Removal::Binding) {
        issuer::bind(accounts, "ci", "temporary", "temporary", Some("app"));
    } else {
        accounts.bindings.remove("temporary");
    }
}

/// The accounts in `view`, with their version. `None` if a page is corrupt.
pub(super) fn stored(view: &View) -> Option<(u64, Accounts)> {
    let table = view.catalog(Table::Accounts).ok()?;
    Some((table.version, Accounts::decode(&table.rows).expect("we encoded them")))
}

impl Plan {
    /// JWT login needs the newest feature version.
    pub(super) fn has_jwts(&self) -> bool {
        self.revocations && !self.upgrades
    }
}

impl Sim {
    fn removal_of(&self, token: u64) -> Removal {
        let step = usize::try_from(token).expect("small") % Removal::CYCLE.len();
        if self.plan.has_jwts() { Removal::CYCLE[step] } else { Removal::Token }
    }

    fn secret_of(&mut self, token: u64) -> String {
        let (signer, subject) = match self.removal_of(token) {
            Removal::Binding => (SIGNERS[0], "temporary"),
            Removal::SigningKey => (SIGNERS[1], "permanent"),
            Removal::Token => return name_of(token),
        };
        let sign = || issuer::sign(signer, &iss_of(token), subject);
        self.revocations.jwts.entry(token).or_insert_with(sign).clone()
    }

    /// Replaces the token that some node knows. If that node is behind, the change is rejected.
    pub(super) fn replace_token(&mut self) -> Result<(), Violation> {
        if self.quiet {
            return Ok(());
        }
        let pause = self.rng.below(800_000);
        self.later(pause, Happening::ReplaceToken);
        let node = self.someone();
        let view = self.nodes[node].core.as_ref().map(|it| View::new(it.published().snapshot()));
        let Some((version, mut accounts)) = view.as_ref().and_then(stored) else { return Ok(()) };
        let revoked = valid_token(&accounts);
        let mut old = accounts.encode::<Bytes>();
        set_tokens(&mut accounts, revoked + 1);
        if self.plan.has_jwts() {
            set_jwt_login(&mut accounts, revoked + 1, self.removal_of(revoked + 1));
            issuer::configure(&mut accounts);
        }
        let rows = accounts.encode::<Bytes>().into_iter().map(|(name, row)| (name, Some(row)));
        let mut changes: Vec<_> = rows.filter(|(name, row)| old.remove(name) != *row).collect();
        changes.extend(old.into_keys().map(|name| (name, None)));
        let command = Command::Catalog { table: Table::Accounts, version, changes };
        let write = Operation::Write(Box::new(command.into()));
        self.request(node, Origin::Administrator { revoked }, OPERATOR_TOKEN, write)
    }

    pub(super) fn replaced_token(&mut self, revoked: u64, response: &Response) {
        let Response::Write(Ok(Applied::Cataloged { .. })) = response else { return };
        self.report.revocations += 1;
        self.revocations.acknowledged_us.insert(revoked, self.now);
        // Most nodes apply the change within milliseconds, and some much later.
        for longest in [500, 5_000, 30_000, 500_000] {
            let delay = self.rng.below(longest);
            self.later(delay, Happening::UseToken { token: revoked });
        }
        let delay = self.rng.below(30_000);
        self.later(delay, Happening::UseToken { token: revoked + 1 });
    }

    pub(super) fn use_token(&mut self, token: u64) -> Result<(), Violation> {
        let write = |command: Command| Operation::Write(Box::new(command.into()));
        let is_revoked = self.revocations.acknowledged_us.contains_key(&token);
        let key = Bytes::from_static(if is_revoked { FORBIDDEN_KEY } else { b"held" });
        let content = Content {
            value: key.clone(),
            content_type: String::new(),
            lifetime: Lifetime::Endless,
        };
        let put = Write { key, put: Some(content), conditions: Conditions::default() };
        let operation = match self.rng.below(4) {
            0 => Operation::Read(Consistency::Stale),
            1 => Operation::Read(Consistency::Linearizable),
            2 => write(Command::KeepAlive { ids: vec![self.lease] }),
            _ => write(Command::Batch(vec![put])),
        };
        let node = self.someone();
        let secret = self.secret_of(token);
        self.request(node, Origin::Holder { token, sent_us: self.now }, &secret, operation)
    }

    /// Finds a write that succeeded although its client got no response.
    pub(super) fn check_no_revoked_write(&self) -> Result<(), Violation> {
        let leader = self.leader().and_then(|leader| self.nodes[leader].core.as_ref());
        let view = View::new(leader.expect("the cluster has settled").published().snapshot());
        match view.get(FORBIDDEN_KEY) {
            Ok(None) => Ok(()),
            other => Err(Violation(format!("the key that revoked tokens write is {other:?}"))),
        }
    }

    pub(super) fn check_holder(&mut self, token: u64, sent_us: u64, response: &Response) {
        let revoked_us = self.revocations.acknowledged_us.get(&token);
        let is_revoked = revoked_us.is_some_and(|at| *at <= sent_us);
        let removal = self.removal_of(token);
        let (report, index) = (&mut self.report.holders, removal as usize);
        let success = match response {
            Response::Read(view, _)
                if stored(view).is_some_and(|(_, it)| valid_token(&it) > token) =>
            {
                self.wrong = Some(format!("token {token} reads a state without its {removal:?}"));
                return;
            }
            Response::Read(_, Consistency::Stale) => return,
            Response::Read(..) => "a linearizable read".into(),
            Response::Write(Err(_)) => return,
            Response::Rejected | Response::Write(Ok(Applied::AccountsChanged { .. })) => {
                let is_late = matches!(response, Response::Write(_));
                report.rejections[index] += u64::from(is_revoked);
                report.late_rejections[index] += u64::from(is_revoked && is_late);
                return;
            }
            Response::Write(Ok(applied)) => format!("{applied:?}"),
        };
        report.uses[index] += 1;
        if is_revoked {
            self.wrong = Some(format!("token {token} gets {success} without its {removal:?}"));
        }
    }
}
