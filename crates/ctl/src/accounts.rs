//! The commands `role`, `token`, `user` and `auth` of `mmapctl`.

mod apply;
mod jwt;

use std::ffi::OsString;
use std::io::{IsTerminal, Read, stdin};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::json;

use super::endpoints::parse_time;
use super::missing_slash::Matches;
use super::{Common, Failure, Output, certificates, show, whoami};
use api::encoding::encode_key;
use api::text::{password_warning, read_text};
use api::units::{DURATION_FORMS, parse_duration};
use client::accounts::{AccountChange, NewToken, NewUser, RoleChange, RoleInfo, Secret, TokenInfo};
use client::{CallerRight, Client};

/// The verbs that are limited to keys.
const KEY_VERBS: [&str; 3] = ["read", "write", "lock"];
const TOKEN_COLUMNS: [&str; 6] = ["TOKEN", "ROLES", "OWNER", "EXPIRES", "CREDENTIAL", "USED"];

#[derive(Args, Debug)]
pub struct Name {
    /// The name.
    #[arg(value_parser = parse_name)]
    name: String,
}

/// Names appear in URLs and logs, so a secret that is pasted by mistake must not be sent.
fn parse_name(name: &str) -> Result<String, &'static str> {
    match name.trim() {
        "" | "." | ".." => Err("expected a name"),
        name if (name.starts_with("mmapd_") || name.starts_with("eyJ")) && name.len() >= 70 => {
            Err("give the token's name, not its secret")
        }
        name => Ok(name.to_owned()),
    }
}

/// Unlike [`parse_time`], this accepts 0.
fn parse_overlap(text: &str) -> Result<Duration, String> {
    parse_duration(text).ok_or_else(|| format!("expected {DURATION_FORMS}"))
}

/// Manage roles and their permissions.
#[derive(Subcommand, Debug)]
pub enum Role {
    /// Create a role, or replace all its permissions.
    Set(Rights),
    /// Add permissions to a role.
    Grant(Rights),
    /// Remove permissions from a role.
    Revoke(Rights),
    /// Delete a role, and revoke it from all users and tokens.
    #[command(visible_alias = "delete", alias = "rm")]
    Del(Name),
    /// List the roles with their permissions.
    #[command(visible_alias = "list")]
    Ls,
}

#[derive(Args, Debug)]
pub struct Rights {
    /// The role's name.
    #[arg(value_parser = parse_name)]
    name: String,
    /// The verbs, separated by commas [default: read,write,lock; `set` adds lease].
    #[arg(long, value_delimiter = ',', ignore_case = true, value_parser = ["read", "write", "lock", "lease", "observe", "operate", "backup"])]
    verbs: Vec<String>,
    /// A prefix of keys and lock names; repeat the option for more.
    #[arg(long)]
    prefix: Vec<OsString>,
    /// A single key or lock name; repeat the option for more.
    #[arg(long, value_name = "KEY")]
    exact: Vec<OsString>,
    /// The keys from START up to, but not including, END.
    #[arg(long, num_args = 2, value_names = ["START", "END"])]
    range: Vec<OsString>,
    /// All keys and locks.
    #[arg(long, conflicts_with_all = ["prefix", "exact", "range"])]
    all: bool,
}

impl Rights {
    /// Without `--verbs`, these are [`KEY_VERBS`] and `also`.
    fn parse(&self, also: &[&str]) -> Result<Vec<CallerRight>, Failure> {
        let mut verbs: Vec<String> = self.verbs.iter().map(|verb| verb.to_lowercase()).collect();
        if verbs.is_empty() {
            verbs.extend(KEY_VERBS.iter().chain(also).map(|verb| (*verb).to_owned()));
        }
        // An unset shell variable must not grant all keys.
        if self.prefix.iter().any(|prefix| prefix.is_empty()) {
            return Err(Failure::usage("--prefix is empty; use --all for all keys"));
        }
        let has_keys = verbs.iter().any(|verb| KEY_VERBS.contains(&verb.as_str()));
        let all = CallerRight { verbs, ..CallerRight::default() };
        let (mut rights, encode) = (Vec::new(), |key: &OsString| encode_key(key.as_bytes()));
        for (prefix, prefix_b64) in self.prefix.iter().map(encode) {
            rights.push(CallerRight { prefix, prefix_b64, ..all.clone() });
        }
        for (key, key_b64) in self.exact.iter().map(encode) {
            rights.push(CallerRight { key, key_b64, ..all.clone() });
        }
        for [start, end] in self.range.as_chunks().0 {
            let ((start, start_b64), (end, end_b64)) = (encode(start), encode(end));
            rights.push(CallerRight { start, start_b64, end, end_b64, ..all.clone() });
        }
        if rights.is_empty() && has_keys && !self.all {
            return Err(Failure::usage("no keys given; add --prefix, --exact, --range or --all"));
        }
        Ok(if rights.is_empty() { vec![all] } else { rights })
    }

    /// Rejects a prefix that would grant its folder and other keys.
    async fn check_slashes(&self, client: &Client) -> Result<(), Failure> {
        let is_about_keys = |verb: &String| matches!(&*verb.to_lowercase(), "read" | "write");
        if self.verbs.is_empty() || self.verbs.iter().any(is_about_keys) {
            for prefix in self.prefix.iter().map(|it| it.as_bytes()) {
                let matches = Matches::read(client, prefix).await?;
                matches.check(prefix, ", or use --range for all of them")?;
            }
        }
        Ok(())
    }

    fn warn_about_wildcards(&self) {
        for scope in self.prefix.iter().chain(&self.exact) {
            show::warn_if_wildcard(scope.as_bytes());
        }
    }
}

impl Role {
    pub(super) async fn run(self, common: &Common) -> Result<(), Failure> {
        let client = common.client()?;
        if let Self::Set(it) | Self::Grant(it) = &self {
            it.warn_about_wildcards();
            it.check_slashes(&client).await?;
        }
        let roles = match self {
            Self::Set(it) => vec![client.set_role(&it.name, it.parse(&["lease"])?).await?],
            Self::Grant(it) => {
                let change = RoleChange { grant: it.parse(&[])?, revoke: Vec::new() };
                vec![client.change_role(&it.name, &change).await?]
            }
            Self::Revoke(it) => {
                let change = RoleChange { revoke: it.parse(&[])?, grant: Vec::new() };
                vec![client.change_role(&it.name, &change).await?]
            }
            Self::Del(Name { name }) => {
                client.delete_role(&name).await?;
                return show_removed(common, "deleted role", &name);
            }
            Self::Ls => client.roles().await.map_err(Failure::of_read)?,
        };
        if common.output == Output::Json {
            return roles.iter().try_for_each(show::json);
        }
        let mut rows = Vec::new();
        for RoleInfo { name, rights } in roles {
            let none = rights.is_empty().then(|| vec!["-".into(); 2]);
            let cells = rights.into_iter().map(whoami::row).chain(none);
            rows.extend(cells.map(|cells| [vec![show::text(name.as_bytes())], cells].concat()));
        }
        show::table(&["ROLE", "PERMISSIONS", "SCOPE"], &rows)
    }
}

#[derive(Args, Debug)]
pub struct New {
    /// The name.
    #[arg(value_parser = parse_name)]
    name: String,
    /// A role; repeat the option for more. The role `root` has all permissions.
    #[arg(long = "role", value_name = "ROLE")]
    roles: Vec<String>,
    /// The owner of its leases, which a team can share [default: the name].
    #[arg(long)]
    owner: Option<String>,
}

#[derive(Args, Debug)]
pub struct Update {
    /// The name.
    #[arg(value_parser = parse_name)]
    name: String,
    /// A role to add; repeat the option for more.
    #[arg(long, value_name = "ROLE", required_unless_present_any = ["revoke", "owner"])]
    grant: Vec<String>,
    /// A role to remove; repeat the option for more.
    #[arg(long, value_name = "ROLE")]
    revoke: Vec<String>,
    /// The new owner.
    #[arg(long)]
    owner: Option<String>,
}

#[derive(Args, Debug)]
pub struct Renewal {
    /// The name.
    #[arg(value_parser = parse_name)]
    name: String,
    /// The time from now until it expires, such as 720h [default: the token's last --ttl].
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    ttl: Option<Duration>,
}

/// Create, change and revoke tokens.
#[derive(Subcommand, Debug)]
pub enum Token {
    /// Create a token and print it. It is shown only once.
    #[command(alias = "add")]
    Create {
        #[command(flatten)]
        new: New,
        /// The time until it expires, such as 720h [default: never].
        #[arg(long, value_name = "TIME", value_parser = parse_time)]
        ttl: Option<Duration>,
        /// Write a client certificate to DIR instead: cert.pem, key.pem and ca.pem. Needs a cluster
        /// that `mmapd init` created.
        #[arg(long, value_name = "DIR")]
        cert_dir: Option<PathBuf>,
    },
    /// Change a token's roles or owner.
    Update(Update),
    /// Give a token a new secret and print it. The old one stays valid for an overlap.
    Rotate {
        #[command(flatten)]
        renewal: Renewal,
        /// How long the old secret stays valid at most; 0 revokes it now [default: 24h].
        #[arg(long, value_name = "TIME", value_parser = parse_overlap)]
        overlap: Option<Duration>,
    },
    /// Move a token's expiry, and keep its secret.
    Extend(Renewal),
    /// Revoke a token, given by its name.
    Revoke(Name),
    /// List the tokens and their last use, without those of the tokens file.
    #[command(visible_alias = "list")]
    Ls,
}

impl Token {
    pub(super) async fn run(self, common: &Common) -> Result<(), Failure> {
        let client = common.client()?;
        let tokens = match self {
            Self::Create { new: New { name, roles, owner }, ttl, cert_dir } => {
                let ttl = ttl.map(Into::into);
                let token = NewToken { name: name.clone(), roles: roles.clone(), owner, ttl };
                match cert_dir {
                    Some(dir) => certificates::create(common, &client, token, &dir).await?,
                    None => show_token(common, &client.create_token(&token).await?)?,
                }
                warn_if_without_role("token", &name, &roles);
                return Ok(());
            }
            Self::Update(Update { name, grant, revoke, owner }) => {
                let change = AccountChange { revoke, grant, owner, password: None };
                let token = client.change_token(&name, &change).await?;
                warn_if_without_role("token", &name, &token.roles);
                vec![token]
            }
            Self::Revoke(Name { name }) => {
                client.revoke_token(&name).await?;
                return show_removed(common, "revoked token", &name);
            }
            Self::Rotate { renewal: Renewal { name, ttl }, overlap } => {
                let login = crate::contexts::using_token(common, &name).await;
                let rotated = client.rotate_token(&name, ttl, overlap).await?;
                show::either(common.output, &rotated, || cell(&rotated.token.0))?;
                let until = |end: String| format!("is valid until {}", cell(&end));
                let new = rotated.expires_at.map_or("never expires".into(), until);
                let old = rotated.overlap_ends_at.map_or("is no longer valid".into(), until);
                show::aside(&format!("the new secret {new}; the old one {old}"));
                if let Some(context) = login {
                    show::aside(&format!(
                        "warning: context {context:?} has the old secret, which {old}; \
                         run `mmapctl login --token NEW_SECRET`"
                    ));
                }
                return Ok(());
            }
            Self::Extend(Renewal { name, ttl }) => {
                let before = client.token_details().await.map_err(Failure::of_read)?;
                let before =
                    before.into_iter().find(|it| it.name == name).and_then(|it| it.expires_at);
                let token = client.extend_token(&name, ttl).await?;
                // The server writes times in UTC, so they sort as text.
                if let (Some(before), Some(after)) = (before, &token.expires_at)
                    && before > *after
                {
                    let before = cell(&before);
                    show::aside(&format!(
                        "warning: this shortens the token, which was valid until {before}"
                    ));
                }
                vec![token]
            }
            Self::Ls => {
                let tokens = client.token_details().await.map_err(Failure::of_read)?;
                return show_accounts(common, &TOKEN_COLUMNS, tokens);
            }
        };
        // Only listings have the last use.
        show_accounts(common, &TOKEN_COLUMNS[..5], tokens)
    }
}

/// Manage users, who log in with a password.
#[derive(Subcommand, Debug)]
pub enum User {
    /// Create a user, with the password from standard input.
    #[command(alias = "add")]
    Create(New),
    /// Change a user's roles or owner.
    Update(Update),
    /// Set a user's password from standard input, and end the user's logins.
    Passwd(Name),
    /// Log in with the password from standard input, and print a short-lived token.
    Login(Name),
    /// Delete a user.
    #[command(visible_alias = "delete", alias = "rm")]
    Del(Name),
    /// List the users.
    #[command(visible_alias = "list")]
    Ls,
}

impl User {
    pub(super) async fn run(self, common: &Common) -> Result<(), Failure> {
        let client = common.client()?;
        let users = match self {
            Self::Create(New { name, roles, owner }) => {
                let new = NewUser { name, password: read_password()?, roles, owner };
                let user = client.create_user(&new).await?;
                warn_if_without_role("user", &user.name, &user.roles);
                vec![user]
            }
            Self::Update(Update { name, grant, revoke, owner }) => {
                let change = AccountChange { revoke, grant, owner, password: None };
                let user = client.change_user(&name, &change).await?;
                warn_if_without_role("user", &name, &user.roles);
                vec![user]
            }
            Self::Passwd(Name { name }) => {
                let change =
                    AccountChange { password: Some(read_password()?), ..AccountChange::default() };
                vec![client.change_user(&name, &change).await?]
            }
            Self::Login(Name { name }) => {
                // The configured token may be an expired login.
                let client =
                    Common { token: None, token_command: None, ..common.clone() }.client()?;
                return match client.log_in(&name, read_password()?).await {
                    Err(error) if error.is("unauthenticated") => {
                        Err(Failure::other("wrong user name or password"))
                    }
                    token => show_token(common, &token?),
                };
            }
            Self::Del(Name { name }) => {
                client.delete_user(&name).await?;
                return show_removed(common, "deleted user", &name);
            }
            Self::Ls => client.users().await.map_err(Failure::of_read)?,
        };
        show_accounts(common, &["USER", "ROLES", "OWNER"], users)
    }
}

/// Manage authentication and JWT login.
#[derive(Subcommand, Debug)]
pub enum Auth {
    /// Show whether a node requires authentication, and the digest of its tokens file.
    Status,
    /// Require authentication. Create a token with the role `root` first.
    Enable,
    /// Give every client full access, unless a node's settings require authentication.
    Disable,
    /// Manage the issuers whose JWTs are trusted.
    #[command(subcommand)]
    Issuer(jwt::Issuer),
    /// Manage the bindings that give roles to JWTs.
    #[command(subcommand)]
    Binding(jwt::Binding),
    /// Create or replace the issuers, roles and bindings in a file.
    Apply(apply::Apply),
}

impl Auth {
    pub(super) async fn run(self, common: &Common) -> Result<(), Failure> {
        let client = common.client()?;
        let status = match self {
            Self::Status => client.auth_status().await.map_err(Failure::of_read)?,
            Self::Enable => client.set_auth_enabled(true).await?,
            Self::Disable => client.set_auth_enabled(false).await.map_err(not_disabled)?,
            Self::Issuer(it) => return it.run(common, &client).await,
            Self::Binding(it) => return it.run(common, &client).await,
            Self::Apply(it) => return it.run(common, &client).await,
        };
        show::either(common.output, &status, || {
            let state = match (status.required, status.enabled) {
                (true, _) => format!("required by the settings of node {}", status.node),
                (false, true) => "enabled".into(),
                (false, false) => "disabled".into(),
            };
            let file = status
                .tokens_file
                .as_ref()
                .map(|it| format!("\ntokens file: {}", show::text(it.as_bytes())));
            format!("authentication is {state}{}", file.unwrap_or_default())
        })
    }
}

/// Removing `auth.tokens`, which `auth disable` requires, may have removed the last valid token.
fn not_disabled(error: client::Error) -> Failure {
    if !error.is("unauthenticated") {
        return error.into();
    }
    Failure::from(error).more(
        "if your only tokens were in auth.tokens, set auth.optional on all members instead. If you \
         have run `auth enable`, restore that file and create a root token first",
    )
}

fn read_password() -> Result<Secret, Failure> {
    /// Far more than the server accepts.
    const READ_MAX: u64 = 1024;
    if stdin().is_terminal() {
        return Err(Failure::usage(
            "the password would be visible; pipe it in, or redirect it from a file",
        ));
    }
    let failed = |why: String| Failure::usage(format!("cannot read the password: {why}"));
    let mut bytes = Vec::new();
    stdin().take(READ_MAX).read_to_end(&mut bytes).map_err(|why| failed(why.to_string()))?;
    let text = read_text(&bytes).map_err(|why| failed(why.to_string()))?;
    let password = text.trim_end_matches(['\r', '\n']);
    if let Some(why) = password_warning(password) {
        show::aside(&format!("warning: {why}"));
    }
    Ok(Secret(password.to_owned()))
}

/// `kind` is `token` or `user`.
fn warn_if_without_role(kind: &str, name: &str, roles: &[String]) {
    if roles.is_empty() {
        show::aside(&format!(
            "warning: {kind} {name:?} has no role, so it has no permissions of its own; add one with \
             `mmapctl {kind} update --grant ROLE -- {}`",
            files::shell_word(name)
        ));
    }
}

fn show_token(common: &Common, token: &Secret) -> Result<(), Failure> {
    show::either(common.output, &json!({"token": token}), || show::text(token.0.as_bytes()))
}

fn show_removed(common: &Common, what: &str, name: &str) -> Result<(), Failure> {
    show::either(common.output, &json!({"name": name}), || format!("{what} {name:?}"))
}

/// A table cell with a user's text.
fn cell(text: &str) -> String {
    if text.is_empty() { "-".into() } else { show::text(text.as_bytes()) }
}

/// Prints the first columns of [`TOKEN_COLUMNS`], under the headings in `head`.
fn show_accounts(
    common: &Common,
    head: &[&str],
    accounts: Vec<impl Into<TokenInfo> + Serialize>,
) -> Result<(), Failure> {
    if common.output == Output::Json {
        return accounts.iter().try_for_each(show::json);
    }
    let row = |it: TokenInfo| {
        let expiry = it.expires_at.unwrap_or_default();
        let credential = if it.certificate { "certificate" } else { "secret" };
        let used = it.last_used_at.unwrap_or_default();
        let cells = [it.name, it.roles.join(","), it.owner, expiry, credential.into(), used];
        cells[..head.len()].iter().map(|text| cell(text)).collect()
    };
    show::table(head, &accounts.into_iter().map(Into::into).map(row).collect::<Vec<_>>())
}
