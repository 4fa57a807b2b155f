//! Checks the expiry of tokens, the keys of JWT issuers, and bindings.

use super::findings::{Findings, about};
use super::protection::{DAY_MS, expiry};
use super::{Facts, StoredFacts};
use crate::auth::quoted;
use api::findings;
use api::health::Severity::{Advice, Failure};
use credentials::auth::ExpiringKind;
use files::printable_shell_word;

pub(crate) const TOKEN_WARNING_MS: u64 = 7 * DAY_MS;
/// A token is in use for this long after a request, which covers monthly jobs.
const IN_USE_MS: u64 = 35 * DAY_MS;
/// The same for a secret that is replaced or expired, so that the alert ends soon after the fix.
const STILL_IN_USE_MS: u64 = 600_000;
/// Further tokens are only counted.
const TOKENS_NAMED: usize = 5;

#[derive(Debug)]
pub(crate) struct Token {
    /// `None` if the caller may not list tokens.
    pub(crate) name: Option<String>,
    pub(crate) kind: ExpiringKind,
    pub(crate) expires_ms: u64,
    pub(crate) used_ms: Option<u64>,
    pub(crate) lifetime_ms: Option<u64>,
    /// Earlier uses may have been forgotten in a restart.
    pub(crate) observed_since_ms: u64,
}

/// A binding that would admit every customer of a shared issuer.
#[derive(Debug)]
pub(crate) struct BroadBinding {
    /// `None` if the caller may not list bindings.
    pub(crate) name: Option<String>,
    pub(crate) missing_claim: &'static str,
}

/// An issuer whose keys the leader could not fetch.
#[derive(Debug)]
pub(crate) struct FailedFetch {
    pub(crate) issuer: String,
    pub(crate) error: String,
    pub(crate) at_ms: u64,
    pub(crate) has_keys: bool,
}

impl Token {
    fn was_used_within(&self, period_ms: u64, now_ms: u64) -> bool {
        self.used_ms.is_some_and(|used_ms| now_ms.saturating_sub(used_ms) < period_ms)
    }

    /// A previous secret is meant to expire, so it matters only while a client uses it.
    fn is_due(&self, now_ms: u64) -> bool {
        self.expires_ms <= now_ms.saturating_add(TOKEN_WARNING_MS)
            && (self.kind != ExpiringKind::PreviousSecret
                || self.was_used_within(STILL_IN_USE_MS, now_ms))
    }

    fn may_have_forgotten_use(&self, now_ms: u64) -> bool {
        let issued_ms = self.lifetime_ms.map_or(0, |it| self.expires_ms.saturating_sub(it));
        issued_ms.max(now_ms.saturating_sub(IN_USE_MS)) < self.observed_since_ms
    }

    /// Whether a client may be rejected soon, or is being rejected.
    pub(crate) fn needs_alert(&self, now_ms: u64) -> bool {
        let is_in_use = if now_ms < self.expires_ms {
            self.was_used_within(IN_USE_MS, now_ms) || self.may_have_forgotten_use(now_ms)
        } else {
            self.was_used_within(STILL_IN_USE_MS, now_ms)
        };
        let left_ms = self.expires_ms.saturating_sub(now_ms);
        self.is_due(now_ms) && is_in_use && self.lifetime_ms.is_none_or(|it| left_ms <= it / 4)
    }

    fn describe(&self, name: &str, now_ms: u64) -> String {
        let (subject, place, remedy) = match self.kind {
            ExpiringKind::InFile => ("Token", " in the tokens file", ""),
            ExpiringKind::Secret { .. } => ("Token", "", ""),
            ExpiringKind::Certificate => {
                ("Token", "", " Create a new certificate with the same owner.")
            }
            ExpiringKind::PreviousSecret => {
                ("A previous secret of token", "", " Give its clients the new secret.")
            }
        };
        let usage =
            self.used_ms.map_or("No running member has seen it in use.".into(), |used_ms| {
                format!("It was last used {} ago.", about(now_ms.saturating_sub(used_ms)))
            });
        let (name, expiry) = (quoted(name.as_bytes()), expiry(self.expires_ms, now_ms));
        format!("{subject} {name}{place} {expiry}. {usage}{remedy}")
    }

    fn command(&self, name: &str, now_ms: u64) -> Option<String> {
        // A restart loses the last use, so a token may have been in use until it expired.
        let last_ms = self.expires_ms.max(self.used_ms.unwrap_or(0));
        let is_abandoned = now_ms.saturating_sub(last_ms) >= IN_USE_MS;
        let action = match self.kind {
            ExpiringKind::Secret { .. } | ExpiringKind::Certificate if is_abandoned => "revoke",
            ExpiringKind::Secret { has_lifetime: true } => "rotate",
            ExpiringKind::Secret { has_lifetime: false } => "rotate --ttl 720h",
            ExpiringKind::InFile | ExpiringKind::Certificate | ExpiringKind::PreviousSecret => {
                return None;
            }
        };
        let separator = if name.starts_with('-') { "-- " } else { "" };
        Some(format!(
            "mmapctl token {action} {separator}{}",
            printable_shell_word(name.as_bytes())?
        ))
    }
}

pub(super) fn check(stored: &StoredFacts, now_ms: u64, found: &mut Findings) {
    if stored.is_locked_out_soon {
        let observed = "All tokens with the role \"root\" expire within 7 days. After that, \
                        creating one needs access to a member's files.";
        found.add(Failure, findings::ADMINISTRATOR_EXPIRES, None, observed);
    }
    check_expiry(&stored.tokens, now_ms, found);
    for FailedFetch { issuer, error, at_ms, has_keys } in &stored.failed_fetches {
        let (severity, effect) = if *has_keys {
            (Advice, "Tokens with a known key still work.")
        } else {
            (Failure, "None of its tokens works.")
        };
        let (issuer, age) = (quoted(issuer.as_bytes()), about(now_ms.saturating_sub(*at_ms)));
        let observed =
            format!("Fetching the keys of issuer {issuer} failed {age} ago: {error}. {effect}");
        found.add(severity, findings::ISSUER_KEYS, None, observed);
    }
    for BroadBinding { name, missing_claim } in &stored.broad_bindings {
        let subject = name
            .as_ref()
            .map_or("A binding".into(), |it| format!("Binding {}", quoted(it.as_bytes())));
        let observed = format!(
            "{subject} matches nobody, because it would admit every customer of its issuer without a \
             claim such as {missing_claim}."
        );
        found.add(Advice, findings::BINDING_TOO_BROAD, None, observed);
    }
}

pub(super) fn check_sas(facts: &Facts, found: &mut Findings) {
    for (id, expires_ms) in facts.due_sas_tokens() {
        let is_valid = facts.now_ms < expires_ms;
        let kind = if is_valid { findings::TOKEN_EXPIRES } else { findings::TOKEN_EXPIRED };
        let observed = format!(
            "Node {id}'s Azure SAS token {}. Backups need a new AZURE_STORAGE_SAS_TOKEN.",
            expiry(expires_ms, facts.now_ms)
        );
        found.add(Advice, kind, Some(id), observed);
    }
}

fn check_expiry(tokens: &[Token], now_ms: u64, found: &mut Findings) {
    let mut due: Vec<_> = tokens.iter().filter(|it| it.is_due(now_ms)).collect();
    due.sort_by_key(|it| (!it.needs_alert(now_ms), it.expires_ms.abs_diff(now_ms)));
    let (expired, expiring): (Vec<_>, Vec<_>) =
        due.into_iter().partition(|it| it.expires_ms <= now_ms);
    for (kind, tokens, state) in [
        (findings::TOKEN_EXPIRES, expiring, "expire within 7 days"),
        (findings::TOKEN_EXPIRED, expired, "have expired"),
    ] {
        let named = tokens.iter().filter_map(|it| Some((it.name.as_ref()?, it)));
        let named: Vec<_> = named.take(TOKENS_NAMED).collect();
        for (name, token) in &named {
            found.add(Advice, kind, None, token.describe(name, now_ms)).command =
                token.command(name, now_ms);
        }
        if tokens.len() > named.len() {
            let observed = format!(
                "Tokens that {state}: {} in all. `mmapctl token ls` lists them, and needs the \
                 operate permission.",
                tokens.len()
            );
            found.add(Advice, kind, None, observed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The days on which a token that was issued on day 100 raises the alert.
    fn alert_days(lifetime: u64, used: Option<u64>, restarted: u64) -> Vec<u64> {
        let token = Token {
            name: None,
            kind: ExpiringKind::Secret { has_lifetime: true },
            expires_ms: (100 + lifetime) * DAY_MS,
            used_ms: used.map(|day| day * DAY_MS),
            lifetime_ms: Some(lifetime * DAY_MS),
            observed_since_ms: restarted * DAY_MS,
        };
        (100..300).filter(|day| token.needs_alert(day * DAY_MS)).collect()
    }

    #[test]
    fn the_expiry_alert_scales_with_the_lifetime_and_survives_a_restart() {
        assert_eq!(alert_days(8, Some(100), 99), [106, 107]);
        assert_eq!(alert_days(90, Some(180), 99), Vec::from_iter(183..190));
        assert_eq!(alert_days(8, None, 105), [106, 107]);
        assert!(alert_days(8, None, 99).is_empty(), "it was never used");
        assert!(alert_days(90, None, 105).is_empty(), "it was not used for 35 days");
    }
}
