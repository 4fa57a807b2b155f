//! An administrator who replaces one token with the next, and clients who keep using both.
//!
//! No write, renewal or linearizable read succeeds that began after the revocation of its token was
//! acknowledged. No read at all returns a state in which its token is revoked.

use std::sync::LazyLock;

use credentials::auth::{Accounts, AuthStore, Hash, Kind, Right, Verb};
use state::{Table, View};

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

/// Tokens are numbered from 1. Each change of the accounts revokes one and creates the next.
#[derive(Debug, Default)]
pub(super) struct Revocations {
    /// When the revocation of each token was acknowledged.
    acknowledged_us: BTreeMap<u64, u64>,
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

/// The number of the token that is valid in `accounts`; 0 if there is none yet.
fn valid_token(accounts: &Accounts) -> u64 {
    accounts.tokens.keys().find_map(|name| name.strip_prefix('t')?.parse().ok()).unwrap_or(0)
}

fn accounts_with(token: u64) -> Accounts {
    let mut accounts = Accounts { enabled: true, ..Accounts::default() };
    let right = Right { verbs: vec![Verb::Read, Verb::Write], range: KeyRange::ALL };
    accounts.roles.entry("app".into()).or_default().grant(&right);
    for name in [ACCOUNT_TOKEN.into(), name_of(token)] {
        accounts.add(Kind::Token, &name).expect("a new name");
        let account = accounts.account(Kind::Token, &name).expect("it was added");
        account.sha256 = Some(Hash::of(name.as_bytes()));
        account.roles.insert("app".into());
    }
    accounts
}

/// The version of the accounts in `view`, and the valid token. `None` if a page is corrupt.
fn stored(view: &View) -> Option<(u64, u64)> {
    let table = view.catalog(Table::Accounts).ok()?;
    Some((table.version, valid_token(&Accounts::decode(&table.rows).expect("we encoded them"))))
}

impl Sim {
    /// Replaces the token that some node knows. If that node is behind, the change is rejected.
    pub(super) fn replace_token(&mut self) -> Result<(), Violation> {
        if self.quiet {
            return Ok(());
        }
        let pause = self.rng.below(800_000);
        self.later(pause, Happening::ReplaceToken);
        let node = self.someone();
        let view = self.nodes[node].core.as_ref().map(|it| View::new(it.published().snapshot()));
        let Some((version, revoked)) = view.as_ref().and_then(stored) else { return Ok(()) };
        let rows = accounts_with(revoked + 1).encode().into_iter();
        let mut changes: Vec<_> = rows.map(|(name, row)| (name, Some(row))).collect();
        changes.push((format!("token/{}", name_of(revoked)).into(), None));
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
        self.request(node, Origin::Holder { token, sent_us: self.now }, &name_of(token), operation)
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
        let success = match response {
            Response::Read(view, _) if stored(view).is_some_and(|(_, valid)| valid > token) => {
                self.wrong = Some(format!("token {token} reads a state in which it is revoked"));
                return;
            }
            Response::Read(_, Consistency::Stale) => return,
            Response::Read(..) => "a linearizable read".into(),
            Response::Write(Err(_)) => return,
            Response::Rejected | Response::Write(Ok(Applied::AccountsChanged { .. })) => {
                self.report.revoked_rejections += u64::from(is_revoked);
                return;
            }
            Response::Write(Ok(applied)) => format!("{applied:?}"),
        };
        self.report.token_uses += 1;
        if is_revoked {
            self.wrong = Some(format!("token {token} gets {success} after its revocation"));
        }
    }
}
