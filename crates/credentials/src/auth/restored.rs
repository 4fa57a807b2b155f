//! The access that returns when a cluster goes back to an earlier point.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Account, Accounts, Kind, Permission, ROOT, Right, Verb, cover_together};
use files::{printable_shell_word, shell_word};
use keyrange::KeyRange;

/// How much text the cluster stores for an incident.
const STORED_BYTES: usize = 256 << 10;

/// The revocations and rotations that a restore has undone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct RestoredAccess {
    pub changes: Vec<UndoneChange>,
    /// Some later changes of the accounts are unknown.
    pub is_incomplete: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct UndoneChange {
    /// A clause such as `token "ci" works again`.
    pub what: String,
    /// The command that revokes the access again, quoted for a POSIX shell.
    pub command: Option<String>,
}

impl RestoredAccess {
    pub const INCOMPLETE: &str =
        "the list is incomplete, so review all tokens, users, roles and bindings";

    /// Compares the `restored` accounts with each of the `later` ones. The commands work in their order.
    #[must_use]
    pub fn between(restored: &Accounts, later: &[Accounts], now_ms: u64) -> Self {
        let mut changes: Vec<_> =
            later.iter().flat_map(|it| Self::compare(restored, it, now_ms).changes).collect();
        let mut seen = BTreeSet::new();
        changes.retain(|it| seen.insert(it.what.clone()));
        Self { changes, is_incomplete: false }
    }

    fn compare(restored: &Accounts, newest: &Accounts, now_ms: u64) -> Self {
        let mut found = Self::default();
        if (newest.enabled || newest.required) && !(restored.enabled || restored.required) {
            let what = "the cluster no longer stores that clients must authenticate".into();
            found.changes.push(UndoneChange { what, command: Some("mmapctl auth enable".into()) });
        }
        for (name, token) in &restored.tokens {
            found.compare_token(name, token, newest.tokens.get(name), now_ms);
        }
        for (name, user) in &restored.users {
            found.compare_user(name, user, newest.users.get(name));
        }
        found.compare_jwt_login(restored, newest);
        for (name, role) in restored.roles.iter().filter(|(name, _)| *name != ROOT) {
            let later = newest.rights_of_role(name);
            role.granted().iter().for_each(|right| found.compare_right(name, right, &later));
        }
        found
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty() && !self.is_incomplete
    }

    /// One line for each change, and one if the list is incomplete.
    pub fn lines(&self) -> impl Iterator<Item = String> {
        let line = |UndoneChange { what, command }: &UndoneChange| match command {
            Some(command) => format!("{what}; run `{command}`"),
            None => what.clone(),
        };
        self.changes.iter().map(line).chain(self.is_incomplete.then(|| Self::INCOMPLETE.into()))
    }

    /// Adds the changes of another restore, as far as the cluster can store them.
    pub fn merge(&mut self, other: &Self) {
        let size = |it: &UndoneChange| it.what.len() + it.command.as_ref().map_or(0, String::len);
        let mut bytes: usize = self.changes.iter().map(size).sum();
        self.is_incomplete |= other.is_incomplete;
        for change in &other.changes {
            if bytes > STORED_BYTES {
                self.is_incomplete = true;
            } else if !self.changes.contains(change) {
                bytes += size(change);
                self.changes.push(change.clone());
            }
        }
    }

    #[must_use]
    pub fn decode(row: Option<&[u8]>) -> Self {
        let unreadable = Self { is_incomplete: true, ..Self::default() };
        row.map(|row| serde_json::from_slice(row).unwrap_or(unreadable)).unwrap_or_default()
    }

    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("plain data")
    }

    fn add(&mut self, kind: Kind, name: &str, predicate: &str, action: Option<&str>) {
        let command = action.map(|action| command(kind, name, action));
        let what = format!("{} {predicate}", kind.describe(name));
        self.changes.push(UndoneChange { what, command });
    }

    fn compare_token(&mut self, name: &str, token: &Account, later: Option<&Account>, now_ms: u64) {
        let end_ms = |it: &Account| it.expires_ms.unwrap_or(u64::MAX);
        let mut add = |predicate, action| self.add(Kind::Token, name, predicate, Some(action));
        let Some(later) = later.filter(|it| now_ms < end_ms(it)) else {
            if now_ms < end_ms(token) {
                add("works again", "revoke");
            }
            return;
        };
        let replace = if token.is_certificate { "revoke" } else { "rotate --overlap=0" };
        let mut previous = token.previous.iter().filter(|it| now_ms < it.expires_ms);
        if token.sha256 != later.sha256 {
            add("has its earlier secret again, and the later one stops working", replace);
        } else if previous.any(|it| !later.previous.contains(it)) {
            add("accepts an earlier secret again", replace);
        } else if end_ms(token) > end_ms(later) {
            add("has its later expiry again", "revoke");
        } else if now_ms >= end_ms(token) {
            add("has expired, because its extension was undone", "extend");
        }
        self.compare_roles(Kind::Token, name, token, later);
    }

    fn compare_user(&mut self, name: &str, user: &Account, later: Option<&Account>) {
        let Some(later) = later else {
            return self.add(Kind::User, name, "exists again", Some("del"));
        };
        if user.password != later.password {
            let predicate = "has the earlier password again, and the later one stops working";
            self.add(Kind::User, name, predicate, Some("passwd"));
        }
        self.compare_roles(Kind::User, name, user, later);
    }

    fn compare_roles(&mut self, kind: Kind, name: &str, account: &Account, later: &Account) {
        for role in account.roles.difference(&later.roles) {
            let predicate = format!("has {} again", Kind::Role.describe(role));
            self.add(
                kind,
                name,
                &predicate,
                Some(&format!("update --revoke={}", shell_word(role))),
            );
        }
        if account.owner != later.owner {
            let action = format!("update --owner={}", shell_word(&later.owner));
            self.add(kind, name, "has its earlier owner again", Some(&action));
        }
    }

    fn compare_jwt_login(&mut self, restored: &Accounts, newest: &Accounts) {
        for (name, binding) in &restored.bindings {
            let predicate = match newest.bindings.get(name) {
                None => "works again",
                Some(later)
                    if later.includes(binding)
                        && later.owner == binding.owner
                        && later.roles.is_superset(&binding.roles) =>
                {
                    continue;
                }
                Some(_) => "has its earlier definition again, so delete it or set it again",
            };
            self.add(Kind::Binding, name, predicate, Some("del"));
        }
        for (name, issuer) in &restored.issuers {
            let Some(later) = newest.issuers.get(name) else {
                self.add(Kind::Issuer, name, "is trusted again", Some("del"));
                continue;
            };
            // The leader replaces fetched keys by itself.
            let has_old_key =
                issuer.source.is_none() && issuer.keys.iter().any(|key| !later.keys.contains(key));
            let is_same = issuer.iss == later.iss
                && issuer.audience == later.audience
                && issuer.source == later.source;
            if has_old_key || !is_same {
                let predicate =
                    "has its earlier keys or settings again, so repeat `mmapctl auth issuer set`";
                self.add(Kind::Issuer, name, predicate, None);
            }
        }
    }

    fn compare_right(&mut self, role: &str, Right { verbs, range }: &Right, later: &[Right]) {
        let is_revoked =
            |verb: &Verb| !cover_together(later, &Permission::new(*verb, range.clone()));
        let revoked: Vec<_> = verbs.iter().copied().filter(is_revoked).collect();
        if revoked.is_empty() {
            return;
        }
        let list = |verbs: &[Verb]| {
            verbs
                .iter()
                .filter(|it| revoked.contains(it))
                .map(|it| it.as_str())
                .collect::<Vec<_>>()
                .join(",")
        };
        let change = |action: &str, verbs: &[Verb], range: &KeyRange| {
            let action = format!("{action} --verbs={} {}", list(verbs), describe_range(range).1?);
            Some(command(Kind::Role, role, &action))
        };
        // A permission that was only narrowed keeps its remainder.
        let kept =
            later.iter().filter(|it| it.range.overlaps(range) && !list(&it.verbs).is_empty());
        let grants = kept.map(|it| change("grant", &it.verbs, &it.range.common(range)));
        let commands: Option<Vec<_>> = grants.chain([change("revoke", verbs, range)]).collect();
        let what = format!(
            "{} allows {}{} again",
            Kind::Role.describe(role),
            list(verbs),
            describe_range(range).0
        );
        self.changes.push(UndoneChange { what, command: commands.map(|all| all.join(" && ")) });
    }
}

/// `action` is the subcommand with its options.
fn command(kind: Kind, name: &str, action: &str) -> String {
    let group = if matches!(kind, Kind::Issuer | Kind::Binding) { "auth " } else { "" };
    let separator = if name.starts_with('-') { " -- " } else { " " };
    format!("mmapctl {group}{} {action}{separator}{}", kind.as_str(), shell_word(name))
}

/// The range in words, and as an option of `mmapctl role revoke` if it can be typed.
fn describe_range(range: &KeyRange) -> (String, Option<String>) {
    let text = String::from_utf8_lossy(&range.start);
    let start = printable_shell_word(&range.start);
    if *range == KeyRange::ALL {
        (String::new(), Some("--all".into()))
    } else if range.only_key().is_some() {
        (format!(" on the key {text:?}"), start.map(|key| format!("--exact={key}")))
    } else if *range == KeyRange::prefix(&range.start) {
        (format!(" on the prefix {text:?}"), start.map(|prefix| format!("--prefix={prefix}")))
    } else {
        let until = range
            .end
            .as_deref()
            .map(|end| format!(" to {:?}", String::from_utf8_lossy(end)))
            .unwrap_or_default();
        let ends = start.zip(range.end.as_deref().and_then(printable_shell_word));
        (
            format!(" on keys from {text:?}{until}"),
            ends.map(|(start, end)| format!("--range {start} {end}")),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn example() -> Accounts {
        let mut accounts = Accounts::default();
        for (kind, name) in
            [(Kind::Role, "r"), (Kind::User, "u"), (Kind::Issuer, "i"), (Kind::Binding, "b")]
        {
            accounts.add(kind, name).unwrap();
        }
        accounts.add_token("-a b").unwrap();
        accounts.add_token("expired").unwrap();
        accounts.account(Kind::Token, "expired").unwrap().set_lifetime(Some(1), 0);
        let right = Right { verbs: vec![Verb::Read, Verb::Lease], range: KeyRange::prefix(b"x/") };
        accounts.role("r").unwrap().grant(&right);
        accounts
    }

    #[test]
    fn everything_that_was_removed_is_named_unless_it_has_expired() {
        let found =
            RestoredAccess::between(&example(), &[Accounts::default(), Accounts::default()], 10);
        let commands: Vec<_> = found.changes.into_iter().filter_map(|it| it.command).collect();
        let expected = [
            "mmapctl token revoke -- '-a b'",
            "mmapctl user del u",
            "mmapctl auth binding del b",
            "mmapctl auth issuer del i",
            "mmapctl role revoke --verbs=lease --all r",
            "mmapctl role revoke --verbs=read --prefix=x/ r",
        ];
        assert_eq!(commands, expected);
    }

    #[test]
    fn the_remedy_for_a_narrowed_permission_keeps_its_remainder() {
        let restored = example();
        let mut newest = restored.clone();
        newest.role("r").unwrap().rights[1].range = KeyRange::key(b"x/y");
        let [change] =
            RestoredAccess::between(&restored, &[newest], 10).changes.try_into().unwrap();
        let expected = "mmapctl role grant --verbs=read --exact=x/y r && mmapctl role revoke --verbs=read --prefix=x/ r";
        assert_eq!(change.command.unwrap(), expected);
    }

    #[test]
    fn later_grants_are_no_incident() {
        let restored = example();
        let mut newest = restored.clone();
        newest.add_token("new").unwrap();
        newest.role("r").unwrap().rights = vec![Right::everything()];
        newest.bindings.get_mut("b").unwrap().roles.insert("r".into());
        assert_eq!(RestoredAccess::between(&restored, &[newest], 10), RestoredAccess::default());
    }

    #[test]
    fn a_list_that_is_too_long_to_store_is_incomplete() {
        let change = |n| UndoneChange { what: format!("{n:1000}"), command: None };
        let mut stored = RestoredAccess::default();
        stored.merge(&RestoredAccess {
            changes: (0..999).map(change).collect(),
            is_incomplete: false,
        });
        assert!(stored.is_incomplete && stored.encode().len() < 2 * STORED_BYTES);
    }
}
