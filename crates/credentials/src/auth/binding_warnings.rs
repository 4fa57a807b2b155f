//! Finds bindings that are valid, but probably do not do what their author expects.

use std::collections::HashMap;

use super::{Accounts, Binding, Kind};

/// The length of each list in [`Candidates`]. Beyond it a warning may be missing, which keeps the check of a
/// large file linear.
const CANDIDATES_MAX: usize = 64;

/// The hosts of issuers that sign for all their customers, and the claims that identify a customer.
/// Messages recommend the first.
const SHARED_ISSUERS: [(&str, &[&str]); 3] = [
    // Anyone can call a public reusable workflow, so `job_workflow_ref` is not enough.
    (
        "token.actions.githubusercontent.com",
        &[
            "/repository_id",
            "/repository",
            "/repository_owner_id",
            "/repository_owner",
            "/enterprise_id",
            "/enterprise",
            "/workflow_ref",
            "/sub",
        ],
    ),
    (
        "gitlab.com",
        &[
            "/project_id",
            "/project_path",
            "/namespace_id",
            "/namespace_path",
            "/groups_direct",
            "/email",
            "/sub",
        ],
    ),
    (
        "accounts.google.com",
        &[
            "/hd",
            "/email",
            "/google/compute_engine/project_id",
            "/google/compute_engine/project_number",
            "/sub",
        ],
    ),
];

impl Accounts {
    /// If the binding admits other customers of its issuer, returns a claim that would prevent that.
    #[must_use]
    pub fn missing_tenant_claim(&self, binding: &Binding) -> Option<&'static str> {
        let host = self.issuers.get(&binding.issuer)?.iss.trim_start_matches("https://");
        let (_, claims) = SHARED_ISSUERS.iter().find(|(shared, _)| *shared == host)?;
        (!claims.iter().any(|it| binding.claims.contains_key(*it))).then(|| claims[0])
    }

    /// The warnings about the bindings with these names.
    #[must_use]
    pub fn binding_warnings(&self, names: &[String]) -> Vec<String> {
        let candidates = Candidates::new(self);
        let mut warnings = Vec::new();
        for (name, binding) in names.iter().filter_map(|name| self.bindings.get_key_value(name)) {
            let subject = Kind::Binding.describe(name);
            let older = candidates.of(binding).filter(|(other, it)| {
                (it.sequence, *other) < (binding.sequence, name)
                    && it.owner != binding.owner
                    && may_overlap(it, binding)
            });
            warnings.extend(older.min_by_key(|&(other, it)| (it.sequence, other)).map(|(other, it)| {
                format!(
                    "a token that matches both {subject} and the older {} has the owner {:?}, so it \
                     shares leases and quotas with all tokens of that owner",
                    Kind::Binding.describe(other),
                    it.owner
                )
            }));
        }
        warnings
    }
}

type Named<'a> = (&'a String, &'a Binding);

/// The oldest bindings that could overlap with a given one. Two overlapping bindings either require the same
/// value of a scalar claim, or have no scalar claim in common.
#[derive(Default)]
struct Candidates<'a> {
    /// By issuer, pointer and value.
    by_claim: HashMap<[&'a str; 3], Vec<Named<'a>>>,
    /// For each set of scalar pointers, the oldest binding, and the oldest with another owner.
    by_issuer: HashMap<&'a str, Vec<Named<'a>>>,
}

impl<'a> Candidates<'a> {
    fn new(accounts: &'a Accounts) -> Self {
        let mut by_age: Vec<_> = accounts.bindings.iter().collect();
        by_age.sort_by_key(|(_, it)| it.sequence);
        let mut candidates = Self::default();
        let mut owners_by_pointers = HashMap::<_, Vec<_>>::new();
        for (name, binding) in by_age {
            let add_to = |list: &mut Vec<Named<'a>>| {
                if list.len() < CANDIDATES_MAX {
                    list.push((name, binding));
                }
            };
            for claim in scalar_claims(binding) {
                add_to(candidates.by_claim.entry(claim).or_default());
            }
            let pointers: Vec<_> = scalar_claims(binding).map(|[_, pointer, _]| pointer).collect();
            let owners = owners_by_pointers.entry((&binding.issuer, pointers)).or_default();
            if owners.len() < 2 && !owners.contains(&&binding.owner) {
                owners.push(&binding.owner);
                add_to(candidates.by_issuer.entry(&binding.issuer).or_default());
            }
        }
        candidates
    }

    fn of(&self, binding: &'a Binding) -> impl Iterator<Item = Named<'a>> {
        let with_claim = scalar_claims(binding).filter_map(|claim| self.by_claim.get(&claim));
        with_claim.chain(self.by_issuer.get(&*binding.issuer)).flatten().copied()
    }
}

/// The issuer, pointer and value of each claim that is probably no list. Any claim could be one, but
/// assuming so would cause a warning for every pair of subjects.
fn scalar_claims(binding: &Binding) -> impl Iterator<Item = [&str; 3]> {
    let claims = binding.claims.iter().map(|(pointer, value)| [&*binding.issuer, pointer, value]);
    claims.filter(|[_, pointer, _]| !pointer.contains("groups") && !pointer.contains("roles"))
}

fn may_overlap(one: &Binding, other: &Binding) -> bool {
    scalar_claims(one)
        .all(|[_, pointer, value]| other.claims.get(pointer).is_none_or(|it| it == value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_binding_is_compared_with_few_others_and_its_overlap_is_found() {
        let mut accounts = Accounts::default();
        let mut add = |name: &str, claims: &[(&str, &str)]| {
            let binding = Binding {
                claims: claims
                    .iter()
                    .map(|&(pointer, value)| (pointer.into(), value.into()))
                    .collect(),
                owner: name.into(),
                sequence: Some(accounts.bindings.len() as u64),
                ..Binding::default()
            };
            accounts.bindings.insert(name.into(), binding);
        };
        for repository in (0..2_000).map(|number| number.to_string()) {
            add(&repository, &[("/ref", "main"), ("/repository", &repository)]);
        }
        add("any-ref", &[("/repository", "1999")]);
        add("staff", &[("/groups", "staff")]);

        let candidates = Candidates::new(&accounts);
        assert!(
            accounts.bindings.values().all(|it| candidates.of(it).count() < 2 * CANDIDATES_MAX)
        );
        let names: Vec<_> = accounts.bindings.keys().cloned().collect();
        let warnings = accounts.binding_warnings(&names);
        assert_eq!(warnings.len(), 2, "{warnings:?}");
        assert!(warnings[0].contains(r#""any-ref" and the older binding "1999""#));
        assert!(warnings[1].contains(r#""staff" and the older binding "0""#));
    }
}
