//! The stored form of the accounts: rows named `user/NAME`, `role/NAME`, `token/NAME`, `issuer/NAME`,
//! `binding/NAME`, `enabled`, `required` and `seeds`, each with a JSON value.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::from_slice;

use super::{Accounts, AppliedSecrets, Hash, Right, Verb};
use keyrange::KeyRange;

impl Accounts {
    /// The row that exists while [`Self::required`] is set.
    pub const REQUIRED_ROW: &str = "required";

    /// `None` if a row is invalid.
    #[must_use]
    pub fn decode<B: AsRef<[u8]>>(rows: &BTreeMap<B, B>) -> Option<Self> {
        let mut all = Self::default();
        for (name, row) in rows {
            let (name, row) = (str::from_utf8(name.as_ref()).ok()?, row.as_ref());
            match name.split_once('/') {
                Some(("user", name)) => drop(all.users.insert(name.into(), from_slice(row).ok()?)),
                Some(("role", name)) => drop(all.roles.insert(name.into(), from_slice(row).ok()?)),
                Some(("token", name)) => {
                    drop(all.tokens.insert(name.into(), from_slice(row).ok()?))
                }
                None if name == "enabled" => all.enabled = from_slice(row).ok()?,
                Some(("issuer", name)) => {
                    drop(all.issuers.insert(name.into(), from_slice(row).ok()?))
                }
                Some(("binding", name)) => {
                    drop(all.bindings.insert(name.into(), from_slice(row).ok()?))
                }
                None if name == Self::REQUIRED_ROW => all.required = from_slice(row).ok()?,
                None if name == "seeds" => all.seeds = from_slice(row).ok()?,
                _ => return None,
            }
        }
        Some(all)
    }

    #[must_use]
    pub fn encode<B: From<Vec<u8>> + Ord>(&self) -> BTreeMap<B, B> {
        let users = self.users.iter().map(|(name, it)| row(format!("user/{name}"), it));
        let roles = self.roles.iter().map(|(name, it)| row(format!("role/{name}"), it));
        let tokens = self.tokens.iter().map(|(name, it)| row(format!("token/{name}"), it));
        let issuers = self.issuers.iter().map(|(name, it)| row(format!("issuer/{name}"), it));
        let bindings = self.bindings.iter().map(|(name, it)| row(format!("binding/{name}"), it));
        let required = self.required.then(|| row(Self::REQUIRED_ROW.into(), &true));
        let enabled = self.enabled.then(|| row("enabled".into(), &true));
        let seeds =
            (self.seeds != AppliedSecrets::default()).then(|| row("seeds".into(), &self.seeds));
        let records = users.chain(roles).chain(tokens).chain(issuers).chain(bindings);
        records.chain(required).chain(enabled).chain(seeds).collect()
    }
}

fn row<B: From<Vec<u8>>>(name: String, value: &impl Serialize) -> (B, B) {
    (name.into_bytes().into(), serde_json::to_vec(value).expect("plain data").into())
}

/// `[verbs, start, end]`, with the keys in base64.
impl Serialize for Right {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let KeyRange { start, end } = &self.range;
        (&self.verbs, STANDARD.encode(start), end.as_ref().map(|end| STANDARD.encode(end)))
            .serialize(out)
    }
}

impl<'de> Deserialize<'de> for Right {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        let (verbs, start, end) = <(Vec<Verb>, String, Option<String>)>::deserialize(input)?;
        let key = |text| STANDARD.decode(text).map(Into::into).map_err(D::Error::custom);
        Ok(Self { verbs, range: KeyRange { start: key(start)?, end: end.map(key).transpose()? } })
    }
}

impl Serialize for Hash {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Hash {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        Self::parse(&String::deserialize(input)?).ok_or_else(|| D::Error::custom("invalid hash"))
    }
}
