//! How a recovered cluster inherits the CA, and proves that it has replaced the old cluster.
//!
//! Clients trust both clusters, so old members that return must stop. They need more evidence than a
//! certificate, which a learner has too: a statement that is signed with the CA's key.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::{PkiError, PrivateKey, Roster, SigningKey};

/// Up to this many earlier clusters have a proof, and may have a second item, `PROOF@LAST_ENTRY`.
/// The proofs come first.
const PROOFS_MAX: usize = 16;

/// What a member learns from its cluster's successor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Succession {
    /// The old cluster's last entry that was recovered. Release 0.5.0 does not record it.
    pub last_entry: Option<u64>,
}

/// It is not DER, so no signature of it is that of a certificate.
fn statement(cluster: &str) -> String {
    format!("mmapd: cluster {cluster} has a successor")
}

impl Roster {
    /// The [`Self::succession`] of the cluster that replaces this one.
    pub fn sign_succession(
        &self,
        ca_key: &PrivateKey,
        last_entry: Option<u64>,
    ) -> Result<Vec<String>, PkiError> {
        let proof = STANDARD.encode(ca_key.sign(statement(&self.cluster).as_bytes())?);
        let entry = last_entry.map(|index| format!("{proof}@{index}"));
        let items = [proof].into_iter().chain(entry).chain(self.succession.clone());
        let (entries, proofs): (Vec<_>, Vec<_>) = items.partition(|it| it.contains('@'));
        Ok([proofs, entries].into_iter().flat_map(|it| it.into_iter().take(PROOFS_MAX)).collect())
    }

    /// `None` unless another cluster's [`Self::succession`] proves that it has replaced this one.
    #[must_use]
    pub fn verify_succession(&self, items: &[String]) -> Option<Succession> {
        let statement = statement(&self.cluster);
        let is_valid = |signature: Vec<u8>| {
            self.authorities()
                .any(|ca| PrivateKey::verify(&ca.key, statement.as_bytes(), &signature))
        };
        let proof =
            items.iter().take(PROOFS_MAX).find(|it| STANDARD.decode(it).is_ok_and(is_valid))?;
        let prefix = format!("{proof}@");
        let last_entry = items.iter().find_map(|it| it.strip_prefix(&prefix)?.parse().ok());
        Some(Succession { last_entry })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pki::roster_of;

    #[test]
    fn the_items_that_release_0_5_reads_have_the_oldest_proof() {
        let (first, ca_key) = roster_of(&[]);
        let mut roster = first.clone();
        for number in 0..16 {
            roster.succession = roster.sign_succession(&ca_key, Some(number)).unwrap();
            roster.cluster = format!("successor {number}");
        }
        assert!(first.verify_succession(&roster.succession[..16]).is_some());
        assert_eq!(first.verify_succession(&roster.succession).unwrap().last_entry, Some(0));
    }

    #[test]
    fn a_proof_needs_the_ca_key_and_stops_only_predecessors() {
        let (first, ca_key) = roster_of(&[]);
        let recover = |old: &Roster, cluster: &str, last_entry| Roster {
            cluster: cluster.into(),
            succession: old.sign_succession(&ca_key, last_entry).unwrap(),
            ..old.clone()
        };
        let second = recover(&first, "second", None);
        let third = recover(&second, "third", Some(7));
        let stopped = [&first, &second, &third]
            .map(|it| Some(it.verify_succession(&third.succession)?.last_entry));
        assert_eq!(stopped, [Some(None), Some(Some(7)), None]);

        let other_key = PrivateKey::generate().unwrap();
        assert_eq!(
            first.verify_succession(&first.sign_succession(&other_key, None).unwrap()),
            None
        );
        assert_eq!(first.verify_succession(&[String::new(), "?".into()]), None);
    }
}
