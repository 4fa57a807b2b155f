//! How a recovered cluster inherits the CA, and proves that it has replaced the old cluster.
//!
//! Clients trust both clusters, so old members that return must stop. They need more evidence than a
//! certificate, which a learner has too: a statement that is signed with the CA's key.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::{PkiError, PrivateKey, Roster};

/// The members of up to this many earlier clusters can be stopped.
const PROOFS_MAX: usize = 16;

/// It is not DER, so no signature of it is that of a certificate.
fn statement(cluster: &str) -> String {
    format!("mmapd: cluster {cluster} has a successor")
}

impl Roster {
    /// The [`Self::succession`] of the cluster that replaces this one.
    pub fn sign_succession(&self, ca_key: &PrivateKey) -> Result<Vec<String>, PkiError> {
        let proof = STANDARD.encode(ca_key.sign_message(statement(&self.cluster).as_bytes())?);
        Ok(std::iter::once(proof).chain(self.succession.clone()).take(PROOFS_MAX).collect())
    }

    /// Whether another cluster's [`Self::succession`] proves that it has replaced this one.
    #[must_use]
    pub fn is_succeeded_by(&self, proofs: &[String]) -> bool {
        let statement = statement(&self.cluster);
        let mut signatures = proofs.iter().take(PROOFS_MAX).flat_map(|it| STANDARD.decode(it));
        signatures.any(|it| self.authorities().any(|ca| ca.key.verifies(statement.as_bytes(), &it)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pki::roster_of;

    #[test]
    fn a_proof_needs_the_ca_key_and_stops_only_predecessors() {
        let (first, ca_key) = roster_of(&[]);
        let recover = |old: &Roster, cluster: &str| Roster {
            cluster: cluster.into(),
            succession: old.sign_succession(&ca_key).unwrap(),
            ..old.clone()
        };
        let second = recover(&first, "second");
        let third = recover(&second, "third");
        let stopped = [&first, &second, &third].map(|it| it.is_succeeded_by(&third.succession));
        assert_eq!(stopped, [true, true, false]);

        let other_key = PrivateKey::generate().unwrap();
        assert!(!first.is_succeeded_by(&first.sign_succession(&other_key).unwrap()));
        assert!(!first.is_succeeded_by(&[String::new(), "?".into()]));
    }
}
