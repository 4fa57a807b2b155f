//! `mmapctl auth apply`: makes issuers, roles and bindings match a file.
//!
//! The server first checks the whole plan. Each change is then its own request. Bindings are deleted
//! first, so that an interruption cannot delay a revocation.

use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;
use std::path::{Path, PathBuf};

use clap::Args;
use serde::de::{Error, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};

use super::jwt::{print_warnings, read_file, warn_about_keys};
use super::{cell, parse_name};
use crate::{Common, Failure, show};
use api::accounts::RoleRights;
use api::jwt::{has_private_key, unverified_claims};
use client::accounts::{AccessPlan, AccessPreview, BindingSpec, IssuerSpec};
use client::{CallerRight, Client};

const FILE_MAX: u64 = 4 << 20;

#[derive(Args, Debug)]
pub struct Apply {
    /// A JSON object whose `issuers`, `roles` and `bindings` map names to the REST API's bodies. An
    /// issuer may replace `iss` with `iss_from`, the path of a JWT that it has issued.
    file: PathBuf,
    /// Delete the roles and bindings whose names have this prefix and are not in the file.
    #[arg(long, value_name = "PREFIX", value_parser = parse_prefix)]
    prune: Option<String>,
    /// Check the file and show what differs, but change nothing.
    #[arg(long)]
    dry_run: bool,
}

/// An unset shell variable must not delete all roles.
fn parse_prefix(text: &str) -> Result<String, &'static str> {
    if text.is_empty() { Err("expected a prefix of names, such as ci:") } else { Ok(text.into()) }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Document {
    #[serde(default, deserialize_with = "by_name")]
    issuers: BTreeMap<String, IssuerEntry>,
    #[serde(default, deserialize_with = "by_name")]
    roles: BTreeMap<String, RoleRights>,
    #[serde(default, deserialize_with = "by_name")]
    bindings: BTreeMap<String, BindingSpec>,
}

/// Unlike a plain map, this rejects a repeated name instead of dropping its first entry.
fn by_name<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<BTreeMap<String, T>, D::Error> {
    struct Entries<T>(PhantomData<T>);

    impl<'de, T: Deserialize<'de>> Visitor<'de> for Entries<T> {
        type Value = BTreeMap<String, T>;

        fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
            formatter.write_str("an object with an entry for each name")
        }

        fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
            let mut entries = BTreeMap::new();
            while let Some(name) = map.next_key::<String>()? {
                let name = parse_name(&name).map_err(A::Error::custom)?;
                if entries.contains_key(&name) {
                    return Err(A::Error::custom(format!("{name:?} is given twice")));
                }
                entries.insert(name, map.next_value()?);
            }
            Ok(entries)
        }
    }

    deserializer.deserialize_map(Entries(PhantomData))
}

/// A second reading of the file, which fails if a binding gives one claim two values. [`BindingSpec`] keeps
/// only the last, and so would admit more tokens than the file says.
#[derive(Deserialize)]
struct ClaimsCheck {
    #[serde(default, rename = "bindings")]
    _bindings: BTreeMap<String, BindingCheck>,
}

#[derive(Deserialize)]
struct BindingCheck {
    #[serde(rename = "claims", deserialize_with = "one_value_each")]
    _claims: (),
}

fn one_value_each<'de, D: Deserializer<'de>>(deserializer: D) -> Result<(), D::Error> {
    struct Claims;

    impl<'de> Visitor<'de> for Claims {
        type Value = ();

        fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
            formatter.write_str("an object with a value for each claim")
        }

        fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
            let mut seen = BTreeMap::new();
            while let Some((pointer, value)) = map.next_entry::<String, String>()? {
                if seen.insert(pointer.clone(), value.clone()).is_some_and(|it| it != value) {
                    return Err(A::Error::custom(format!("claim {pointer:?} is given twice")));
                }
            }
            Ok(())
        }
    }

    deserializer.deserialize_map(Claims)
}

/// An [`IssuerSpec`] whose `iss` may come from a JWT.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct IssuerEntry {
    iss: Option<String>,
    iss_from: Option<PathBuf>,
    audience: String,
    keys: Option<String>,
    keys_url: Option<String>,
    ca: Option<String>,
}

impl IssuerEntry {
    /// `iss_from` is relative to `directory`.
    fn resolve(self, directory: &Path) -> Result<IssuerSpec, String> {
        if self.keys.iter().chain(&self.ca).any(|text| has_private_key(text)) {
            return Err("it contains a private key; give only the public part".into());
        }
        let mut spec = IssuerSpec::default();
        spec.iss = match (self.iss, self.iss_from) {
            (Some(iss), None) => iss,
            (None, Some(path)) => read_iss(&directory.join(path))
                .map_err(|why| format!("cannot use the file of iss_from: {why}"))?,
            (None, None) | (Some(_), Some(_)) => return Err("give either iss or iss_from".into()),
        };
        spec.audience = self.audience;
        spec.keys = self.keys;
        spec.keys_url = self.keys_url;
        spec.ca = self.ca;
        Ok(spec)
    }
}

/// The administrator chose the file, so the JWT's signature and expiry are irrelevant.
fn read_iss(path: &Path) -> Result<String, String> {
    let jwt = read_file(path, FILE_MAX)?;
    let claims = unverified_claims(&jwt);
    let iss = claims.as_ref().and_then(|claims| claims["iss"].as_str());
    iss.map(str::to_owned).ok_or_else(|| "expected a JWT with the claim iss".into())
}

/// An unset variable in a template becomes null or an empty prefix, and must not grant all keys.
fn role_with_unset_scope(document: &Value) -> Option<&String> {
    let is_unset =
        |(field, value): (&String, &Value)| value.is_null() || (field == "prefix" && value == "");
    let (name, _) = document["roles"].as_object()?.iter().find(|(_, role)| {
        let rights = role["rights"].as_array().into_iter().flatten();
        rights.filter_map(Value::as_object).flatten().any(is_unset)
    })?;
    Some(name)
}

enum Step {
    DeleteBinding,
    SetRole(Vec<CallerRight>),
    SetIssuer(IssuerSpec),
    SetBinding(BindingSpec),
    DeleteRole,
}

impl Step {
    /// The plan's steps in their order, each with its record's name.
    fn all(plan: AccessPlan) -> impl Iterator<Item = (String, Self)> {
        plan.delete_bindings
            .into_iter()
            .map(|name| (name, Self::DeleteBinding))
            .chain(plan.roles.into_iter().map(|(name, it)| (name, Self::SetRole(it.rights))))
            .chain(plan.issuers.into_iter().map(|(name, it)| (name, Self::SetIssuer(it))))
            .chain(plan.bindings.into_iter().map(|(name, it)| (name, Self::SetBinding(it))))
            .chain(plan.delete_roles.into_iter().map(|name| (name, Self::DeleteRole)))
    }

    fn action_and_kind(&self) -> (&'static str, &'static str) {
        match self {
            Self::DeleteBinding => ("delete", "binding"),
            Self::SetRole(_) => ("set", "role"),
            Self::SetIssuer(_) => ("set", "issuer"),
            Self::SetBinding(_) => ("set", "binding"),
            Self::DeleteRole => ("delete", "role"),
        }
    }

    async fn run(self, client: &Client, name: &str) -> Result<(), client::Error> {
        match self {
            Self::DeleteBinding => client.delete_binding(name).await,
            Self::SetRole(rights) => client.set_role(name, rights).await.map(drop),
            Self::SetIssuer(spec) => {
                client.set_issuer(name, &spec).await.map(|it| warn_about_keys(&it))
            }
            Self::SetBinding(spec) => client.set_binding(name, &spec).await.map(drop),
            Self::DeleteRole => client.delete_role(name).await,
        }
    }
}

impl Apply {
    pub(super) async fn run(self, common: &Common, client: &Client) -> Result<(), Failure> {
        let unchanged = |failure: Failure| failure.more("nothing was changed");
        let plan = self.plan(client).await.map_err(unchanged)?;
        if let Some(preview) = self.check(client, &plan).await.map_err(unchanged)? {
            print_warnings(&preview.warnings);
            if self.dry_run && show::is_for_people(common.output) {
                preview.changes.iter().try_for_each(|it| show::line(&cell(it)))?;
                return show::line(&format!(
                    "dry run; records that would change: {}",
                    preview.changes.len()
                ));
            }
        }
        for (name, step) in Step::all(plan) {
            let (action, kind) = step.action_and_kind();
            let description = format!("{action} {kind} {name:?}");
            if !self.dry_run {
                step.run(client, &name).await.map_err(|error| {
                    let failure = Failure::from(error).about(&format!("cannot {description}"));
                    failure.more("the earlier steps were applied, and are safe to repeat")
                })?;
            }
            let step = json!({"action": action, "kind": kind, "name": name});
            show::either(common.output, &step, || description)?;
        }
        Ok(())
    }

    /// `None` if a dry run has no access to the server.
    async fn check(
        &self,
        client: &Client,
        plan: &AccessPlan,
    ) -> Result<Option<AccessPreview>, Failure> {
        let error = match client.check_access(plan).await {
            Ok(preview) => return Ok(Some(preview)),
            Err(error) => error,
        };
        let has_no_access =
            error.is_retryable() || error.is("unauthenticated") || error.is("forbidden");
        if !(self.dry_run && has_no_access) {
            return Err(Failure::of_read(error));
        }
        show::aside(&format!("warning: only the file's syntax was checked: {error}"));
        Ok(None)
    }

    async fn plan(&self, client: &Client) -> Result<AccessPlan, Failure> {
        let invalid = |why: String| Failure::usage(format!("{}: {why}", self.file.display()));
        let text = read_file(&self.file, FILE_MAX).map_err(invalid)?;
        if ["//", "/*", "#"].iter().any(|mark| text.trim_start().starts_with(mark)) {
            return Err(invalid("it begins with a comment, which JSON lacks; remove it".into()));
        }
        // Serde would accept `[]` as an empty document, which prunes everything.
        if !text.trim_start().starts_with('{') {
            return Err(invalid("expected a JSON object with issuers, roles and bindings".into()));
        }
        let invalid_json = |why| {
            invalid(format!("invalid JSON: {}", api::text::explain_json(&why, text.as_bytes())))
        };
        let Document { issuers, roles, bindings } =
            serde_json::from_str(&text).map_err(invalid_json)?;
        serde_json::from_str::<ClaimsCheck>(&text).map_err(|why| {
            invalid(format!("{why}; a binding can require only one value of each claim"))
        })?;
        if let Some(name) =
            role_with_unset_scope(&serde_json::from_str(&text).map_err(invalid_json)?)
        {
            return Err(invalid(format!(
                "role {name:?} has null or an empty prefix; omit it for all keys"
            )));
        }

        let mut plan = AccessPlan::default();
        if let Some(prefix) = &self.prune {
            for role in client.roles().await.map_err(Failure::of_read)? {
                if role.name.starts_with(prefix) && !roles.contains_key(&role.name) {
                    plan.delete_roles.push(role.name);
                }
            }
            plan.delete_roles.sort();
            for binding in client.bindings().await.map_err(Failure::of_read)? {
                if binding.name.starts_with(prefix) && !bindings.contains_key(&binding.name) {
                    plan.delete_bindings.push(binding.name);
                }
            }
        }
        for (name, RoleRights { rights }) in roles {
            for scope in rights.iter().flat_map(|right| right.prefix.iter().chain(&right.key)) {
                show::warn_if_wildcard(scope.as_bytes());
            }
            plan.roles.insert(name, RoleRights { rights });
        }
        for (name, issuer) in issuers {
            let spec = issuer.resolve(self.file.parent().unwrap_or(&self.file));
            let spec = spec.map_err(|why| invalid(format!("issuer {name:?}: {why}")))?;
            plan.issuers.insert(name, spec);
        }
        for (name, spec) in bindings {
            if let Some(role) =
                spec.roles.iter().find(|it| plan.delete_roles.binary_search(it).is_ok())
            {
                let why = format!("binding {name:?} has role {role:?}, which --prune would delete");
                return Err(invalid(why));
            }
            plan.bindings.insert(name, spec);
        }
        Ok(plan)
    }
}
