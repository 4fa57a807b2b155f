//! When a cluster goes back to an earlier point, only the access that is valid both then and later
//! remains.
//!
//! | later | result |
//! |---|---|
//! | a token was revoked or shortened | it expires when it did later, and `token extend` can undo that |
//! | a token's secret was replaced | the earlier secret expires when it did later, and the newer one is lost |
//! | a user, role, issuer or binding was deleted | it is deleted |
//! | a password was changed | the user has none |
//! | a role, a permission or an issuer's key was removed | it is removed |
//! | a binding requires other claims | it requires both sets, or is deleted if they contradict each other |
//! | an issuer has other settings | it stops fetching keys, and keeps only those that both accept |
//! | an owner was changed | the later one applies |
//! | authentication was enabled | it is enabled |
//!
//! Nodes restore separately and must reach the same state, so the result depends on no clock.

use std::collections::{BTreeMap, BTreeSet};

use super::accounts::LIST_MAX;
use super::{
    Account, Accounts, Binding, Hash, Issuer, Kind, Permission, ROOT, Right, Role, cover_together,
};
use files::shell_word;

/// The expiry of a withdrawn secret. It is in the past for every clock.
pub(super) const WITHDRAWN_MS: u64 = 1;

impl Accounts {
    /// Withdraws all access that `later` does not grant.
    pub fn narrow_to(&mut self, later: &Self) {
        self.enabled |= later.enabled;
        self.required |= later.required;
        self.seeds.remember_withdrawn(later);
        self.roles.retain(|name, _| later.roles.contains_key(name));
        for (name, role) in &mut self.roles {
            role.narrow_to(&later.roles[name]);
        }
        for (name, token) in &mut self.tokens {
            let later = later.tokens.get(name);
            token.narrow_secrets(later);
            // A revoked token keeps the roles that still exist, for an extension.
            token.narrow_grants(later.unwrap_or(&token.clone()), &self.roles);
        }
        self.users.retain(|name, _| later.users.contains_key(name));
        for (name, user) in &mut self.users {
            let later = &later.users[name];
            if user.password != later.password {
                user.password = None;
            }
            user.narrow_grants(later, &self.roles);
        }
        self.issuers.retain(|name, _| later.issuers.contains_key(name));
        for (name, issuer) in &mut self.issuers {
            issuer.narrow_to(&later.issuers[name]);
        }
        self.bindings
            .retain(|name, it| later.bindings.get(name).is_some_and(|later| it.overlaps(later)));
        for (name, binding) in &mut self.bindings {
            let later = &later.bindings[name];
            binding.claims.extend(later.claims.clone());
            binding.roles = common_roles(&binding.roles, &later.roles, &self.roles);
            binding.owner.clone_from(&later.owner);
        }
    }

    /// Describes for an operator how `narrowed` differs from these accounts. `later` has the accounts
    /// to which they were narrowed, the newest last.
    #[must_use]
    pub fn describe_withdrawal(&self, narrowed: &Self, later: &[Self], now_ms: u64) -> Vec<String> {
        let mut lines = Vec::new();
        let mut add = |kind: Kind, name: &str, predicate: Option<String>| {
            lines.extend(predicate.map(|it| format!("{} {it}", kind.describe(name))));
        };
        let deleted = || Some("stays deleted".to_owned());
        for (name, token) in &self.tokens {
            let after = &narrowed.tokens[name];
            let mut versions = later.iter().filter_map(|it| it.tokens.get(name));
            let is_rotated = !token.is_certificate && versions.any(|it| it.sha256 != token.sha256);
            let newest = later.last().and_then(|it| it.tokens.get(name));
            let is_valid = |it: &Account| now_ms < it.end_ms();
            if is_rotated && (is_valid(token) || newest.is_some_and(is_valid)) {
                add(Kind::Token, name, Some(describe_rotation(name, after, now_ms)));
            } else if is_valid(token) {
                add(Kind::Token, name, describe_secrets(name, token, after, now_ms));
            } else {
                continue;
            }
            add(Kind::Token, name, describe_grants(token, after));
        }
        for (name, user) in &self.users {
            let Some(after) = narrowed.users.get(name) else {
                add(Kind::User, name, deleted());
                continue;
            };
            if user.password != after.password {
                let command = command("user passwd", name);
                let why = format!("has no password, because it was changed; run `{command}`");
                add(Kind::User, name, Some(why));
            }
            add(Kind::User, name, describe_grants(user, after));
        }
        for (name, role) in &self.roles {
            let change = |after| (role != after).then(|| "loses its revoked permissions".into());
            add(Kind::Role, name, narrowed.roles.get(name).map_or_else(deleted, change));
        }
        for (name, issuer) in &self.issuers {
            let change = |after| describe_issuer(issuer, after);
            add(Kind::Issuer, name, narrowed.issuers.get(name).map_or_else(deleted, change));
        }
        for (name, binding) in &self.bindings {
            let Some(after) = narrowed.bindings.get(name) else {
                add(
                    Kind::Binding,
                    name,
                    Some("is deleted, because it was deleted or replaced".into()),
                );
                continue;
            };
            if binding.claims != after.claims {
                add(Kind::Binding, name, Some("also requires its later claims".into()));
            }
            add(Kind::Binding, name, describe_grants(&binding.account(), &after.account()));
        }
        if narrowed.requires_authentication() && !self.requires_authentication() {
            lines.push("authentication stays enabled".into());
        }
        if !narrowed.has_administrator(true, now_ms)
            && (self.has_administrator(true, now_ms)
                || narrowed.requires_authentication() != self.requires_authentication())
        {
            lines.push(NO_ADMINISTRATOR.into());
        }
        lines
    }

    /// Describes the tokens that have expired only because these accounts lack an extension.
    pub fn describe_lost_extensions<'a>(
        &'a self,
        later: &'a Self,
        now_ms: u64,
    ) -> impl Iterator<Item = String> {
        let is_lost = move |(name, token): &(&String, &Account)| {
            (WITHDRAWN_MS + 1..=now_ms).contains(&token.end_ms())
                && later
                    .tokens
                    .get(*name)
                    .is_some_and(|later| later.sha256 == token.sha256 && now_ms < later.end_ms())
        };
        self.tokens.iter().filter(is_lost).map(|(name, _)| {
            let token = Kind::Token.describe(name);
            let command = command("token extend", name);
            format!("{token} has expired, because its extension is undone; run `{command}`")
        })
    }
}

const NO_ADMINISTRATOR: &str = "no administrator's token or password remains. In a managed cluster, \
    run `mmapctl --endpoint NODE --cacert DIR/tls/ca.pem --cert DIR/tls/node.pem --key \
    DIR/tls/node.key token create rescue --role root` on a member; otherwise put a new secret into \
    the file auth.admin_token, or an administrator into auth.tokens";

impl Account {
    fn end_ms(&self) -> u64 {
        self.expires_ms.unwrap_or(u64::MAX)
    }

    /// When this token stops accepting `secret`.
    fn end_of(&self, secret: &Hash) -> u64 {
        if self.sha256.as_ref() == Some(secret) {
            return self.end_ms();
        }
        let previous = self.previous.iter().find(|it| it.sha256 == *secret);
        previous.map_or(WITHDRAWN_MS, |it| it.expires_ms)
    }

    fn narrow_secrets(&mut self, later: Option<&Self>) {
        let later_end = |secret: &Hash| later.map_or(WITHDRAWN_MS, |it| it.end_of(secret));
        let end_ms = self.sha256.as_ref().map_or(WITHDRAWN_MS, later_end);
        if end_ms < self.end_ms() {
            self.was_permanent |= self.expires_ms.is_none();
            self.expires_ms = Some(end_ms);
        }
        self.previous.retain_mut(|previous| {
            previous.expires_ms = previous.expires_ms.min(later_end(&previous.sha256));
            previous.expires_ms > WITHDRAWN_MS
        });
    }

    fn narrow_grants(&mut self, later: &Self, existing: &BTreeMap<String, Role>) {
        self.roles = common_roles(&self.roles, &later.roles, existing);
        self.from_etcd &= later.from_etcd;
        self.owner.clone_from(&later.owner);
    }
}

/// [`ROOT`] includes every role, so an account that was demoted or promoted keeps the lesser ones.
fn common_roles(
    earlier: &BTreeSet<String>,
    later: &BTreeSet<String>,
    existing: &BTreeMap<String, Role>,
) -> BTreeSet<String> {
    let mut roles = match (earlier.contains(ROOT), later.contains(ROOT)) {
        (true, false) => later.clone(),
        (false, true) => earlier.clone(),
        (true, true) | (false, false) => earlier & later,
    };
    roles.retain(|name| name == ROOT || existing.contains_key(name));
    roles
}

impl Role {
    fn narrow_to(&mut self, later: &Self) {
        if self == later {
            return;
        }
        for Right { verbs, range } in std::mem::take(&mut self.rights) {
            for verb in verbs {
                let mut grant = |range| self.grant(&Right { verbs: vec![verb], range });
                if cover_together(&later.rights, &Permission::new(verb, range.clone())) {
                    grant(range.clone());
                    continue;
                }
                for kept in &later.rights {
                    if kept.verbs.contains(&verb) && kept.range.overlaps(&range) {
                        grant(kept.range.common(&range));
                    }
                }
            }
        }
        // A role beyond the limit would block every change of the accounts.
        self.rights.truncate(LIST_MAX);
    }
}

impl Issuer {
    fn narrow_to(&mut self, later: &Self) {
        let accepts_same_tokens = self.iss == later.iss && self.audience == later.audience;
        self.keys.retain(|key| accepts_same_tokens && later.keys.contains(key));
        if !accepts_same_tokens || self.source != later.source {
            self.source = None;
        }
    }
}

impl Binding {
    /// Whether both have the same issuer, and require no different values of one claim.
    fn overlaps(&self, other: &Self) -> bool {
        let agrees = |(pointer, value)| other.claims.get(pointer).is_none_or(|it| it == value);
        self.issuer == other.issuer && self.claims.iter().all(agrees)
    }
}

/// The remedy is never an extension, because the earlier secret may have been replaced after a leak.
fn describe_rotation(name: &str, after: &Account, now_ms: u64) -> String {
    let earlier = if now_ms < after.end_ms() { "ends with the overlap" } else { "is expired" };
    let command = command("token rotate", name);
    format!(
        "loses its newer secret, whose clients get 401, and its earlier secret {earlier}; run \
         `{command}`, and give the clients the new secret"
    )
}

fn describe_secrets(name: &str, token: &Account, after: &Account, now_ms: u64) -> Option<String> {
    if now_ms >= after.end_ms() {
        let cause = "is expired, because it was revoked or shortened";
        if token.is_certificate {
            return Some(cause.into());
        }
        let command = command("token extend", name);
        Some(format!("{cause}; if that was a mistake, run `{command}`"))
    } else if token.expires_ms != after.expires_ms {
        Some("expires earlier, because it was shortened".into())
    } else if token.overlap_end(now_ms) != after.overlap_end(now_ms) {
        Some("stops accepting its previous secrets earlier".into())
    } else {
        None
    }
}

fn describe_grants(account: &Account, after: &Account) -> Option<String> {
    let lost = account.roles.difference(&after.roles);
    let mut changes: Vec<_> = lost.map(|it| format!("loses {}", Kind::Role.describe(it))).collect();
    if account.owner != after.owner {
        changes.push("keeps its later owner".into());
    }
    (!changes.is_empty()).then(|| changes.join(", and "))
}

fn describe_issuer(issuer: &Issuer, after: &Issuer) -> Option<String> {
    // The leader replaces fetched keys by itself.
    let needs_operator = issuer != after && after.source.is_none();
    needs_operator
        .then(|| "loses its replaced keys or settings; repeat `mmapctl auth issuer set`".into())
}

/// A command of `mmapctl`, quoted for a POSIX shell.
fn command(subcommand: &str, name: &str) -> String {
    let separator = if name.starts_with('-') { " -- " } else { " " };
    format!("mmapctl {subcommand}{separator}{}", shell_word(name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::{AdminSecrets, KeySource, PasswordHash, Verb};
    use keyrange::KeyRange;

    const NOW_MS: u64 = 1000;

    fn right(verbs: &[Verb], range: KeyRange) -> Right {
        Right { verbs: verbs.to_vec(), range }
    }

    fn password(salt: char) -> Option<PasswordHash> {
        serde_json::from_value(salt.to_string().into()).ok()
    }

    fn example() -> Accounts {
        let mut all = Accounts::default();
        all.add(Kind::Role, "app").unwrap();
        all.role("app").unwrap().grant(&right(&[Verb::Read, Verb::Lease], KeyRange::prefix(b"x/")));
        all.add_administrator().unwrap();
        all.add_token("-a b").unwrap();
        all.add(Kind::User, "u").unwrap();
        all.users.get_mut("u").unwrap().password = password('a');
        for (kind, name) in [(Kind::Token, "-a b"), (Kind::User, "u")] {
            all.account(kind, name).unwrap().roles.insert("app".into());
        }
        let key = serde_json::json!({"kid": "k", "alg": "ES256", "point": "p"});
        let keys = vec![serde_json::from_value(key).unwrap()];
        let source = Some(KeySource::default());
        all.issuers.insert("i".into(), Issuer { keys, source, ..Issuer::default() });
        let binding = Binding {
            issuer: "i".into(),
            claims: [("/sub".into(), "ci".into())].into(),
            roles: ["app".into()].into(),
            ..Binding::default()
        };
        all.bindings.insert("b".into(), binding);
        all
    }

    /// The result of going back to before `change`, and its description.
    fn undo(earlier: &Accounts, change: impl FnOnce(&mut Accounts)) -> (Accounts, String) {
        let mut later = earlier.clone();
        change(&mut later);
        let mut narrowed = earlier.clone();
        narrowed.narrow_to(&later);
        narrowed.validate().unwrap();
        let lines = earlier.describe_withdrawal(&narrowed, &[later], NOW_MS);
        (narrowed, lines.join("\n"))
    }

    #[test]
    fn later_grants_change_nothing() {
        let earlier = example();
        let result = undo(&earlier, |later| {
            later.add_token("new").unwrap();
            later.role("app").unwrap().rights = vec![Right::everything()];
            later.users.get_mut("u").unwrap().roles = [ROOT.into()].into();
            later.bindings.get_mut("b").unwrap().claims.clear();
        });
        assert_eq!(result, (earlier, String::new()));
    }

    #[test]
    fn deleted_records_stay_deleted_and_a_revoked_token_can_be_extended() {
        let earlier = example();
        let (mut narrowed, text) = undo(&earlier, |later| *later = Accounts::default());
        assert!(narrowed.users.is_empty() && narrowed.roles.is_empty());
        assert!(narrowed.issuers.is_empty() && narrowed.bindings.is_empty());
        assert!(!narrowed.has_administrator(true, NOW_MS));
        assert!(
            text.contains("`mmapctl token extend -- '-a b'`") && text.ends_with(NO_ADMINISTRATOR)
        );
        narrowed.tokens.get_mut("admin").unwrap().extend(None, NOW_MS).unwrap();
        assert_eq!(narrowed.tokens["admin"], earlier.tokens["admin"]);
    }

    #[test]
    fn a_rotated_secret_ends_with_its_overlap() {
        let mut earlier = example();
        earlier.tokens.get_mut("admin").unwrap().rotate(None, 9000, NOW_MS).unwrap();
        for (overlap_ms, end_ms, previous) in [(0, WITHDRAWN_MS, None), (50, 1050, Some(1050))] {
            let (narrowed, text) = undo(&earlier, |later| {
                later.tokens.get_mut("admin").unwrap().rotate(None, overlap_ms, NOW_MS).unwrap();
            });
            assert!(
                text.contains("401") && text.contains("`mmapctl token rotate admin`"),
                "{text}"
            );
            assert!(!text.contains("extend"), "{text}");
            let token = &narrowed.tokens["admin"];
            assert_eq!(token.sha256, earlier.tokens["admin"].sha256);
            assert_eq!((token.end_ms(), token.overlap_end(0)), (end_ms, previous));
        }
    }

    #[test]
    fn changed_records_keep_what_both_versions_allow() {
        let (narrowed, text) = undo(&example(), |later| {
            later.enabled = true;
            later.role("app").unwrap().rights = vec![
                right(&[Verb::Read, Verb::Write], KeyRange::key(b"x/y")),
                right(&[Verb::Read], KeyRange::key(b"z")),
            ];
            later.tokens.get_mut("admin").unwrap().roles = ["app".into()].into();
            later.users.get_mut("u").unwrap().password = password('b');
            later.issuers.get_mut("i").unwrap().audience = "other".into();
            later.bindings.get_mut("b").unwrap().claims = [("/ref".into(), "main".into())].into();
        });
        assert!(narrowed.enabled, "{text}");
        assert_eq!(narrowed.roles["app"].rights, [right(&[Verb::Read], KeyRange::key(b"x/y"))]);
        assert_eq!(narrowed.tokens["admin"].roles, ["app".into()].into());
        assert_eq!(narrowed.users["u"].password, None);
        assert_eq!(narrowed.issuers["i"], Issuer::default());
        assert_eq!(narrowed.bindings["b"].claims.len(), 2);
        assert_eq!(text.lines().count(), 7, "{text}");

        let (narrowed, _) = undo(&example(), |later| {
            later.issuers.get_mut("i").unwrap().keys.clear();
            later.bindings.get_mut("b").unwrap().claims = [("/sub".into(), "cd".into())].into();
        });
        assert!(narrowed.bindings.is_empty() && narrowed.issuers["i"].keys.is_empty());
    }

    #[test]
    fn a_later_secret_file_applies_again_unless_its_token_was_revoked() {
        let mut file = AdminSecrets::default();
        file.read_token(&"s".repeat(40)).unwrap();
        for is_revoked in [false, true] {
            let (narrowed, _) = undo(&example(), |later| {
                later.apply_seeds(&file.pending(&later.seeds).unwrap());
                if is_revoked {
                    later.remove(Kind::Token, "admin").unwrap();
                }
            });
            assert_eq!(file.pending(&narrowed.seeds).unwrap().new.is_empty(), is_revoked);
        }
    }
}
