//! Parsers for the token file and for the file of peer secrets.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use chrono::{DateTime, NaiveDate};
use serde::de::IntoDeserializer;
use serde::{Deserialize, Deserializer};
use toml::value::{Datetime, Offset};

use api::text::{Credential, NO_BREAK_SPACE};

use super::index::Principal;
use super::last_use::LastUse;
use super::secret::{is_secret, redacted, without_quotes};
use super::token::Hash;
use super::{Right, Role, Verb};
use keyrange::KeyRange;

/// Shortest accepted peer secret, in bytes.
pub const SECRET_MIN: usize = 32;
/// Longest owner.
const NAME_MAX: usize = 64;

/// The error in a file, as a message for the operator.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct AuthError(String);

/// The contents of the tokens file, with its roles resolved.
#[derive(Debug)]
pub(super) struct FileCredentials {
    pub(super) tokens: Vec<(Hash, Principal)>,
    /// Clients with a certificate, by a name in that certificate.
    pub(super) certificates: Vec<Principal>,
    /// The permissions of callers without credentials.
    pub(super) anonymous: Vec<Right>,
    pub(super) is_blank: bool,
    pub(super) warnings: Vec<String>,
    /// The first permission that gives access to all keys although it names some.
    pub(super) hazard: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawFile {
    #[serde(default)]
    roles: Vec<RawRole>,
    #[serde(default)]
    tokens: Vec<RawToken>,
    #[serde(default)]
    certificates: Vec<RawClient>,
    #[serde(default)]
    anonymous: Vec<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawClient {
    name: String,
    roles: Vec<String>,
    #[serde(default)]
    owner: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawRole {
    name: String,
    rights: Vec<RawRight>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawRight {
    #[serde(deserialize_with = "read_verbs")]
    verbs: Vec<Verb>,
    key: Option<String>,
    key_b64: Option<String>,
    prefix: Option<String>,
    prefix_b64: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawToken {
    name: String,
    sha256: String,
    roles: Vec<String>,
    #[serde(default)]
    owner: String,
    expires: Option<toml::Value>,
}

impl FileCredentials {
    pub(super) fn parse(text: &str) -> Result<Self, AuthError> {
        let is_blank = text.parse::<toml::Table>().is_ok_and(|table| table.is_empty());
        let raw: RawFile = toml::from_str(text).map_err(|error| {
            let mut why = without_quotes(text, &error);
            let before = error.span().and_then(|span| text.get(..span.start));
            let line = before.and_then(|before| text.lines().nth(before.matches('\n').count()));
            if line.is_some_and(|line| line.contains(NO_BREAK_SPACE)) {
                why += "; note the no-break space (U+00A0) on that line";
            }
            AuthError(why)
        })?;
        let mut roles: BTreeMap<String, Vec<Right>> = BTreeMap::new();
        let (mut warnings, mut hazard) = (Vec::new(), None);
        for role in raw.roles {
            let found = role.rights.iter().filter_map(RawRight::warning);
            warnings.extend(found.map(|why| format!("role {}: {why}", redacted(&role.name))));
            let rights = role.rights.into_iter().map(|right| right.read(&role.name));
            let rights: Vec<Right> = rights.collect::<Result<_, _>>()?;
            hazard = hazard.or_else(|| ineffective_limit(&role.name, &rights));
            if roles.insert(role.name.clone(), rights).is_some() {
                return Err(AuthError(format!("duplicate role {}", redacted(&role.name))));
            }
        }
        let of = |who: &str, names: &[String]| -> Result<Vec<Right>, AuthError> {
            let mut all = Vec::new();
            for name in names {
                let unknown = || {
                    AuthError(format!(
                        "{who} has the role {}, which does not exist",
                        redacted(name)
                    ))
                };
                let meant = || roles.iter().find(|(role, _)| role.trim() == name.trim());
                let role = roles.get(name).or_else(|| meant().map(|(_, role)| role));
                all.extend(role.ok_or_else(unknown)?.iter().cloned());
            }
            Ok(all)
        };
        let mut tokens: Vec<(Hash, Principal)> = Vec::new();
        for token in raw.tokens {
            let name = token.name.trim().to_owned();
            let wrong = |why: &str| AuthError(format!("token {}: {why}", redacted(&name)));
            let hash = Hash::parse(token.sha256.trim()).ok_or_else(|| {
                wrong("sha256 must be 64 hex digits, as printed by `mmapd token`")
            })?;
            if tokens.iter().any(|(_, other)| *other.name == *name) {
                return Err(wrong("duplicate name"));
            }
            if tokens.iter().any(|(other, _)| *other == hash) {
                return Err(wrong("another token has the same hash"));
            }
            read_name(&name).map_err(wrong)?;
            let expires_ms = token.expires.map(|end| {
                let end = read_date(&end).and_then(|end| millis(&end));
                end.ok_or_else(|| wrong("expires must be a timestamp such as 2027-01-31T00:00:00Z"))
            });
            let who = format!("token {}", redacted(&name));
            let rights = of(&who, &token.roles)?.into();
            if token.roles.is_empty() {
                warnings.push(format!("{who} has no role, so it has no permissions of its own"));
            }
            let expires_ms = expires_ms.transpose()?;
            let owner = read_owner(&token.owner).map_err(wrong)?;
            tokens.push((
                hash,
                Principal {
                    name: name.into(),
                    rights,
                    owner,
                    expires_ms,
                    last_use: LastUse::default(),
                },
            ));
        }
        let mut certificates: Vec<Principal> = Vec::new();
        for RawClient { name, roles, owner } in raw.certificates {
            let name = name.trim().to_owned();
            let who = format!("certificate {}", redacted(&name));
            let is_taken = certificates.iter().any(|other| other.name.eq_ignore_ascii_case(&name));
            if name.is_empty() || is_taken {
                return Err(AuthError(format!("{who}: the name must be unique and not empty")));
            }
            let rights = of(&who, &roles)?.into();
            let owner = read_owner(&owner).map_err(|why| AuthError(format!("{who}: {why}")))?;
            certificates.push(Principal {
                name: name.into(),
                rights,
                owner,
                expires_ms: None,
                last_use: LastUse::default(),
            });
        }
        let anonymous = of("anonymous", &raw.anonymous)?;
        Ok(Self { tokens, certificates, anonymous, is_blank, warnings, hazard })
    }

    /// Nodes of different releases compare this hash, so its input must not change.
    pub(super) fn digest(&self) -> Hash {
        let sorted = |rights: &[Right]| {
            let mut role = Role::default();
            rights.iter().for_each(|right| role.grant(right));
            role.rights
        };
        let tokens: BTreeMap<_, _> = self
            .tokens
            .iter()
            .map(|(hash, it)| (&*it.name, (hash, &*it.owner, it.expires_ms, sorted(&it.rights))))
            .collect();
        let certificates: Vec<_> = self
            .certificates
            .iter()
            .map(|it| (&*it.name, &*it.owner, sorted(&it.rights)))
            .collect();
        let all = (tokens, certificates, sorted(&self.anonymous));
        Hash::of(&serde_json::to_vec(&all).expect("plain data"))
    }
}

fn ineffective_limit(role: &str, rights: &[Right]) -> Option<String> {
    let limited = rights.iter().filter(|right| right.range != KeyRange::ALL);
    let verb = limited
        .flat_map(|right| &right.verbs)
        .find(|verb| matches!(verb, Verb::Operate | Verb::Backup))?;
    Some(format!(
        "role {}: {} gives access to the whole cluster, whatever its key or prefix; remove the verb, \
         or grant it without a key or prefix",
        redacted(role),
        verb.as_str()
    ))
}

/// Reads verbs in any letter case.
fn read_verbs<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<Verb>, D::Error> {
    let verbs = Vec::<String>::deserialize(input)?;
    let read = |verb: String| Verb::deserialize(verb.trim().to_lowercase().into_deserializer());
    verbs.into_iter().map(read).collect()
}

/// Reads a date, also in quotes.
fn read_date(value: &toml::Value) -> Option<Datetime> {
    value.as_datetime().copied().or_else(|| value.as_str()?.trim().parse().ok())
}

/// Validates and trims a token's name.
pub fn read_name(name: &str) -> Result<Arc<str>, &'static str> {
    let name = name.trim();
    if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err("a name must consist of visible ASCII characters, without spaces");
    }
    // The name appears in the audit log.
    if is_secret(name) {
        return Err("the name looks like a token; choose another");
    }
    Ok(name.into())
}

/// Validates and trims the owner of a token or certificate.
pub fn read_owner(owner: &str) -> Result<Arc<str>, &'static str> {
    let owner = owner.trim();
    if owner.len() > NAME_MAX || !owner.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err("an owner must consist of up to 64 visible ASCII characters, without spaces");
    }
    Ok(owner.into())
}

impl RawRight {
    fn warning(&self) -> Option<String> {
        let scope = self.prefix.as_ref().or(self.key.as_ref()).filter(|it| !it.is_empty())?;
        let shown = redacted(scope);
        if let Some((start, _)) = scope.split_once('*') {
            let start = if is_secret(scope) { shown.clone() } else { redacted(start) };
            return Some(format!(
                "* in {shown} is an ordinary character, not a wildcard; prefix = {start} covers \
                 all keys with that prefix"
            ));
        }
        let is_unlimited = self.verbs.contains(&Verb::Observe);
        is_unlimited
            .then(|| format!("observe applies to the whole cluster; {shown} does not limit it"))
    }

    fn read(self, role: &str) -> Result<Right, AuthError> {
        let wrong = |why: &str| AuthError(format!("role {}: {why}", redacted(role)));
        if self.verbs.is_empty() {
            return Err(wrong("a permission without verbs allows nothing; remove it"));
        }
        let bytes =
            |base64: &str| STANDARD.decode(base64.trim()).map_err(|_| wrong("invalid base64"));
        let given = (self.key, self.key_b64, self.prefix, self.prefix_b64);
        let range = match &given {
            (None, None, None, None) => KeyRange::ALL,
            (Some(key), None, None, None) => KeyRange::key(key.as_bytes()),
            (None, Some(base64), None, None) => KeyRange::key(&bytes(base64)?),
            (None, None, Some(prefix), None) => KeyRange::prefix(prefix.as_bytes()),
            (None, None, None, Some(base64)) => KeyRange::prefix(&bytes(base64)?),
            _ => return Err(wrong("a permission names a key or a prefix, not both")),
        };
        Ok(Right { verbs: self.verbs, range })
    }
}

/// Parses a file with one secret on each line. Empty lines and lines that begin with `#` are
/// ignored.
///
/// # Errors
/// There is no secret, or one is too short.
pub fn read_secrets(text: &str) -> Result<Vec<String>, AuthError> {
    let lines =
        text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    // Released versions take a line without spaces literally, even with quotes or `=`, and nodes
    // of different versions must agree.
    check_secrets(lines.map(|line| {
        if line.contains([' ', '\t']) { Credential::of_line(line).value } else { line }
    }))
}

pub(super) fn check_secrets<'a>(
    secrets: impl Iterator<Item = &'a str>,
) -> Result<Vec<String>, AuthError> {
    let secrets: Vec<String> = secrets.map(str::to_owned).collect();
    if secrets.is_empty() {
        return Err(AuthError("has no secret; `mmapd token` generates one".into()));
    }
    for secret in &secrets {
        if secret.len() < SECRET_MIN || !secret.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(AuthError(format!(
                "a secret needs at least {SECRET_MIN} visible ASCII characters; `mmapd \
                 token` generates one"
            )));
        }
    }
    Ok(secrets)
}

/// Converts a date with time and offset to milliseconds since 1970.
fn millis(when: &Datetime) -> Option<u64> {
    let (date, time) = (when.date?, when.time?);
    let offset_minutes = match when.offset? {
        Offset::Z => 0,
        Offset::Custom { minutes } => i64::from(minutes),
    };
    let date = NaiveDate::from_ymd_opt(date.year.into(), date.month.into(), date.day.into())?;
    let days = date.signed_duration_since(DateTime::UNIX_EPOCH.date_naive()).num_days();
    let minutes =
        days * 24 * 60 + i64::from(time.hour) * 60 + i64::from(time.minute) - offset_minutes;
    let seconds = minutes * 60 + i64::from(time.second.unwrap_or(0));
    u64::try_from(seconds * 1000).ok()
}

#[cfg(test)]
mod tests {
    use super::super::{AuthStore, Caller, Denied, Permission};
    use super::*;

    const FILE: &str = r#"
anonymous = ["public"]

[[roles]]
name = "public"
rights = [{ verbs = ["read"], prefix = "public/" }]

[[roles]]
name = "app"
rights = [
    { verbs = ["read", "write"], prefix = "app/" },
    { verbs = ["read"], key = "config" },
    { verbs = ["lock"], prefix_b64 = "/w==" },
    { verbs = ["lease"] },
]

[[tokens]]
name = "one"
sha256 = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"
roles = ["app", "public"]
expires = 2027-01-31T01:00:00.5+01:00
"#;

    #[test]
    fn a_token_may_what_its_roles_may_until_it_is_over() {
        let auth_store = AuthStore::parse(FILE).expect("it is right");
        let end = 1_801_353_600_000;
        let caller = auth_store.identify(Some("bearer abc"), None, end - 1).expect("it is known");
        assert_eq!(caller.name(), "one");
        let read = |key: &[u8]| Permission::new(Verb::Read, KeyRange::key(key));
        let write = |key: &[u8]| Permission::new(Verb::Write, KeyRange::key(key));
        for permission in [read(b"app/x"), write(b"app/x"), read(b"config"), read(b"public/x")] {
            assert_eq!(auth_store.allow(&caller, &[permission], 0), Ok(()));
        }
        for permission in
            [write(b"config"), read(b"config2"), read(b"x"), Permission::all(Verb::Observe)]
        {
            assert_eq!(
                auth_store.allow(&caller, &[read(b"app/"), permission], 0),
                Err(Denied::Forbidden)
            );
        }
        let lock = Permission::new(Verb::Lock, KeyRange::key(b"\xff\x01"));
        assert_eq!(auth_store.allow(&caller, &[lock, Permission::all(Verb::Lease)], 0), Ok(()));
        for wrong in ["Bearer abd", "Bearer ", "Bearer abc d"] {
            assert!(auth_store.identify(Some(wrong), None, 0).is_err(), "{wrong}");
        }
        assert!(auth_store.identify(Some("Bearer abc"), None, end).is_err(), "it is over");
        assert_eq!(auth_store.allow(&Caller::Anonymous, &[read(b"public/x")], 0), Ok(()));
        let denied = auth_store.allow(&Caller::Anonymous, &[read(b"app/x")], 0);
        assert_eq!(denied, Err(Denied::Unauthenticated));
    }

    #[test]
    fn a_file_that_is_wrong_says_where() {
        for (text, why) in [
            ("x = 1", "unknown field"),
            ("[[roles]]\nname = \"a\"\nrights = [{ verbs = [] }]", "without verbs"),
            ("[[roles]]\nname = \"a\"\nrights = [{ verbs = [\"peer\"] }]", "unknown variant"),
            (
                "[[roles]]\nname = \"a\"\nrights = [{ verbs = [\"read\"], key = \"a\", prefix = \"b\" }]",
                "not both",
            ),
            ("[[tokens]]\nname = \"a\"\nsha256 = \"12\"\nroles = []", "64 hex digits"),
            ("anonymous = [\"x\"]", "which does not exist"),
        ] {
            let error = AuthStore::parse(text).expect_err(why).to_string();
            assert!(error.contains(why), "{error}");
        }
        // The message must not quote the file.
        for text in [
            "x = 1\n\nroles = \"mmapd_secret\"",
            "\n\nmmapd_secret",
            "\n\nanonymous = mmapd_secret",
        ] {
            let error = AuthStore::parse(text).expect_err("it is wrong").to_string();
            assert!(error.starts_with("line 3: ") || error.starts_with("line 1: "), "{error}");
            assert!(!error.contains("secret"), "{error}");
        }
        let twice = format!("{FILE}\n{}", FILE.split_once("[[tokens]]").expect("one").1);
        let twice = twice.replace("+01:00\n\n", "+01:00\n\n[[tokens]]\n");
        assert!(AuthStore::parse(&twice).expect_err("two").to_string().contains("duplicate name"));
    }

    #[test]
    fn secrets_are_long_enough() {
        let long = "x".repeat(32);
        let read = read_secrets(&format!("# old and new\n{long}\n\n  {long}y  \n"));
        assert_eq!(read, Ok(vec![long.clone(), format!("{long}y")]));
        assert!(read_secrets("# nothing\n").is_err());
        assert!(read_secrets("short").is_err());
        assert!(read_secrets(&format!("{long} {long}")).is_err());
    }

    #[test]
    fn dates_are_those_of_the_calendar() {
        for (text, want) in [
            ("1970-01-01T00:00:00Z", Some(0)),
            ("2000-02-29T12:34:56Z", Some(951_827_696_000)),
            ("2026-11-23T00:00:00Z", Some(1_795_392_000_000)),
            ("2026-11-23T02:00:00+02:00", Some(1_795_392_000_000)),
            ("1969-12-31T23:59:59Z", None),
            ("2026-11-23T00:00:00", None),
            ("2026-11-23", None),
        ] {
            assert_eq!(millis(&text.parse().expect("a date")), want, "{text}");
        }
    }
}
