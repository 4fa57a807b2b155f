//! Adds random issuers and bindings. Each token has exactly the roles of its
//! bindings, and loses nothing unless an older issuer gets a binding for it.

use std::collections::BTreeSet;

use credentials::auth::jwt::{Jwt, parse_keys};
use credentials::auth::{
    Accounts, AuthStore, Binding, Caller, Issuer, Right, SharedAuthStore, Verb,
};
use serde_json::{Value, json};
use state::KeyRange;
use testing::Rng;
use testing::jwt::{SIGNERS, Signer};

use crate::support::jwt::key_set;

const VALUES: [&str; 2] = ["a", "b"];
const POINTERS: [&str; 3] = ["/sub", "/team", "/groups"];

fn pick<T: Copy>(rng: &mut Rng, all: &[T]) -> T {
    all[rng.index(all.len())]
}

#[derive(Debug, PartialEq)]
struct Access {
    owner: String,
    roles: BTreeSet<String>,
}

impl Access {
    fn of(store: &AuthStore, caller: &Caller) -> Self {
        let role = |right: &Right| String::from_utf8(right.range.start.to_vec()).expect("a name");
        let roles = store.granted(caller, 0).iter().map(role).collect();
        Self { owner: store.declared_owner(caller).to_string(), roles }
    }
}

struct Holder {
    signer: Signer,
    claims: Value,
    jwt: Jwt,
    /// From the previous step, as a stream would keep it.
    earlier: Option<(Caller, Access)>,
    /// In that step, no older issuer verified the token.
    has_oldest_issuer: bool,
}

impl Holder {
    fn random(rng: &mut Rng) -> Self {
        let signer = pick(rng, &SIGNERS[..2]);
        let mut value = || pick(rng, &VALUES);
        let claims = json!({
            "iss": value(), "aud": [value(), value()], "exp": u32::MAX,
            "sub": value(), "team": value(), "groups": [value(), value()],
        });
        Self {
            signer,
            jwt: Jwt::parse(&signer.token(&claims), 0).expect("a JWT"),
            claims,
            earlier: None,
            has_oldest_issuer: false,
        }
    }

    fn has(&self, pointer: &str, value: &str) -> bool {
        self.claims.pointer(pointer).expect("a claim").to_string().contains(value)
    }
}

#[derive(Default)]
struct Model {
    accounts: Accounts,
    /// Oldest first.
    issuers: Vec<(String, Signer)>,
}

impl Model {
    /// A binding's owner, role and key are named after it.
    fn add(&mut self, rng: &mut Rng) {
        let (name, mut accounts) = (rng.draw().to_string(), self.accounts.clone());
        if self.issuers.is_empty() || rng.below(4) == 0 {
            let signer = pick(rng, &SIGNERS[..2]);
            let issuer = Issuer {
                iss: pick(rng, &VALUES).into(),
                audience: pick(rng, &VALUES).into(),
                keys: parse_keys(&key_set(&[signer])).expect("valid keys"),
                ..Issuer::default()
            };
            accounts.set_issuer(&name, issuer).expect("a valid issuer");
            self.issuers.push((name, signer));
        } else {
            let right = Right { verbs: vec![Verb::Read], range: KeyRange::key(name.as_bytes()) };
            accounts.roles.entry(name.clone()).or_default().grant(&right);
            let binding = Binding {
                issuer: self.issuers[rng.index(self.issuers.len())].0.clone(),
                claims: (0..=rng.below(2))
                    .map(|_| (pick(rng, &POINTERS).into(), pick(rng, &VALUES).into()))
                    .collect(),
                roles: [name.clone()].into(),
                owner: name.clone(),
                ..Binding::default()
            };
            accounts.set_binding(&name, binding).expect("a valid binding");
        }
        // Replacing rows, as `auth apply` does, must not change their order.
        for (name, issuer) in accounts.issuers.clone() {
            accounts.set_issuer(&name, Issuer { sequence: None, ..issuer }).expect("valid rows");
        }
        for (name, binding) in accounts.bindings.clone() {
            accounts.set_binding(&name, Binding { sequence: None, ..binding }).expect("valid rows");
        }
        self.accounts = Accounts::decode(&accounts.encode::<Vec<u8>>()).expect("valid rows");
    }

    /// The issuers that verify the holder's token, oldest first, with its roles there.
    fn grants_of(&self, holder: &Holder) -> Vec<(String, BTreeSet<String>)> {
        let verifying = self.issuers.iter().filter(|(name, signer)| {
            let Issuer { iss, audience, .. } = &self.accounts.issuers[name];
            *signer == holder.signer && holder.has("/iss", iss) && holder.has("/aud", audience)
        });
        let grants = verifying.map(|(name, _)| {
            let matching = self.accounts.bindings.values().filter(|it| {
                *name == it.issuer
                    && it.claims.iter().all(|(pointer, value)| holder.has(pointer, value))
            });
            (name.clone(), matching.flat_map(|it| it.roles.clone()).collect::<BTreeSet<_>>())
        });
        grants.collect()
    }
}

#[test]
fn new_bindings_and_issuers_take_nothing_away() {
    let (mut combined, mut passed_over) = (0, 0);
    for seed in 0..60 {
        let (mut rng, mut model) = (Rng::new(seed), Model::default());
        let mut holders: Vec<_> = (0..8).map(|_| Holder::random(&mut rng)).collect();
        let shared = SharedAuthStore::new(AuthStore::required());
        for step in 0..20_u64 {
            model.add(&mut rng);
            shared.set_accounts(step, model.accounts.clone());
            let store = shared.current();
            for holder in &mut holders {
                let caller = store.verify_jwt(&holder.jwt, 0).ok();
                let access = Access::of(&store, &caller.clone().unwrap_or_default());
                let grants = model.grants_of(holder);
                let bound = grants.iter().find(|(_, roles)| !roles.is_empty());
                let (issuer, roles) = bound.cloned().unwrap_or_default();
                assert_eq!(access.roles, roles, "seed {seed}");
                if let Some((stream, earlier)) = &holder.earlier {
                    assert_eq!(Access::of(&store, stream), access, "seed {seed}");
                    if holder.has_oldest_issuer {
                        assert_eq!(access.owner, earlier.owner, "seed {seed}");
                        assert!(access.roles.is_superset(&earlier.roles), "seed {seed}");
                    }
                }
                holder.has_oldest_issuer = grants.first().is_some_and(|(name, _)| *name == issuer);
                passed_over += usize::from(caller.is_some() && !holder.has_oldest_issuer);
                combined += usize::from(access.roles.len() > 1);
                holder.earlier = caller.map(|it| (it, access));
            }
        }
    }
    assert!(combined > 500, "only {combined} tokens had several bindings");
    assert!(passed_over > 20, "only {passed_over} tokens passed over an issuer");
}
