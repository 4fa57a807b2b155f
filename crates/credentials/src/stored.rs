//! Finds corruption in a member's credential files, and derives replacements from the intact ones.

use crate::auth::Hash;
use crate::pki::{PrivateKey, Roster};
use crate::tls::{is_signed_by, leaf};

/// Precedes the checksum, which is the last field.
const CHECKSUM_FIELD: &str = ",\"checksum\":\"";

/// The contents of `roster.json`.
#[derive(Debug)]
pub struct StoredRoster {
    pub roster: Roster,
    /// Version 0.3.0 wrote none.
    pub has_checksum: bool,
}

impl StoredRoster {
    #[must_use]
    pub fn encode(roster: &Roster) -> String {
        let json = roster.encode();
        let fields = json.strip_suffix('}').expect("a JSON object");
        format!("{fields}{CHECKSUM_FIELD}{}\"}}", Hash::of(fields.as_bytes()))
    }

    /// `None` if the file is corrupt.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let roster = Roster::decode(bytes)?;
        let text = str::from_utf8(bytes).ok()?.trim();
        let checksum = text.rsplit_once(CHECKSUM_FIELD);
        let is_intact = match checksum {
            Some((fields, rest)) => rest == format!("{}\"}}", Hash::of(fields.as_bytes())),
            None => text == roster.encode(),
        };
        is_intact.then_some(Self { roster, has_checksum: checksum.is_some() })
    }
}

/// One of the files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Credential {
    Roster,
    Ca,
    Certificate,
    Key,
    NextKey,
    CaKeys,
}

/// The text of each file. A missing one is empty.
#[derive(Clone)]
pub struct StoredCredentials {
    pub roster: String,
    pub ca: String,
    pub certificate: String,
    pub key: String,
    pub next_key: String,
    pub ca_keys: String,
}

pub struct CorruptFile {
    pub file: Credential,
    pub why: &'static str,
    /// The text that repairs the file. `None` if an operator has to act.
    pub replacement: Option<String>,
}

/// Hides the private keys.
impl std::fmt::Debug for StoredCredentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StoredCredentials").finish_non_exhaustive()
    }
}

/// Hides the replacement, which may be a private key.
impl std::fmt::Debug for CorruptFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?}: {}", self.file, self.why)
    }
}

impl StoredCredentials {
    /// The next key, if the certificate is already for it but the key file is not. A member saves
    /// its certificate first, so a crash can leave this state.
    #[must_use]
    pub fn interrupted_switch(&self) -> Option<PrivateKey> {
        let next = PrivateKey::parse_all(&self.next_key).pop()?;
        let is_certified = leaf(&self.certificate).key() == Some(&next.public());
        (is_certified && self.key != self.next_key).then_some(next)
    }

    /// Checks the files of member `id`. `replicated` is the roster in its database, which may be
    /// older than the file.
    #[must_use]
    pub fn inspect(&self, id: u64, replicated: Option<&Roster>) -> Vec<CorruptFile> {
        let mut found = Vec::new();
        let mut report =
            |file, why, replacement| found.push(CorruptFile { file, why, replacement });
        let unreadable_key = "a private key in it is missing or cannot be decoded";
        for (file, text) in [
            (Credential::Key, &self.key),
            (Credential::NextKey, &self.next_key),
            (Credential::CaKeys, &self.ca_keys),
        ] {
            let intact: String = PrivateKey::parse_all(text).iter().map(PrivateKey::pem).collect();
            if file == Credential::Key && intact.is_empty() {
                report(file, unreadable_key, None);
            } else if intact.trim() != text.trim() {
                report(file, unreadable_key, Some(intact));
            }
        }

        let stored = StoredRoster::decode(self.roster.as_bytes());
        let stored = stored.filter(|file| {
            let contradicts = |it: &Roster| it.version == file.roster.version && *it != file.roster;
            file.has_checksum || !replicated.is_some_and(contradicts)
        });
        if stored.is_none() {
            let why = "it is missing, or does not match its checksum or the database";
            report(Credential::Roster, why, replicated.map(StoredRoster::encode));
        }
        let Some(roster) = stored.as_ref().map(|file| &file.roster).or(replicated) else {
            return found;
        };
        if self.ca.trim() != roster.trusted().trim() {
            let why = "it does not contain the roster's CA certificates";
            report(Credential::Ca, why, Some(roster.trusted()));
        }

        let key = self.interrupted_switch().or_else(|| PrivateKey::parse_all(&self.key).pop());
        let Some(key) = key.map(|it| it.public()) else { return found };
        let is_signed = roster.authorities().any(|ca| {
            ca.has_issued(&self.certificate) && is_signed_by(&self.certificate, ca.root())
        });
        if is_signed && leaf(&self.certificate).key() == Some(&key) {
            return found;
        }
        let member = roster.members.get(&id).filter(|it| it.keys().any(|own| *own == key));
        if is_signed && member.is_none() {
            let why = "neither the certificate nor the roster names this key";
            report(Credential::Key, why, None);
            return found;
        }
        let signer = PrivateKey::parse_all(&self.ca_keys)
            .into_iter()
            .find(|it| it.public() == roster.ca.key);
        let issued = signer
            .zip(member)
            .and_then(|(signer, member)| roster.issue(&signer, id, &member.url, &key).ok());
        let why = "it is not a certificate of the cluster's CA for this node's key";
        report(Credential::Certificate, why, issued);
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pki::roster_of;

    fn voter() -> (StoredCredentials, Roster) {
        let key = PrivateKey::generate().unwrap();
        let (roster, ca_key) = roster_of(&[key.public()]);
        let stored = StoredCredentials {
            roster: StoredRoster::encode(&roster),
            ca: roster.trusted(),
            certificate: roster.issue(&ca_key, 1, "https://a:1", &key.public()).unwrap(),
            key: key.pem(),
            next_key: String::new(),
            ca_keys: ca_key.pem(),
        };
        (stored, roster)
    }

    /// The text with one flipped bit, for each byte.
    fn corruptions(text: &str) -> impl Iterator<Item = String> {
        (0..text.trim_end().len()).map(|at| {
            let mut bytes = text.as_bytes().to_vec();
            // The low bits of the last base64 digit may be padding.
            bytes[at] ^= 0x10;
            String::from_utf8(bytes).unwrap()
        })
    }

    fn text_of(stored: &mut StoredCredentials, file: Credential) -> &mut String {
        match file {
            Credential::Roster => &mut stored.roster,
            Credential::Ca => &mut stored.ca,
            Credential::Certificate => &mut stored.certificate,
            Credential::Key => &mut stored.key,
            Credential::NextKey => &mut stored.next_key,
            Credential::CaKeys => &mut stored.ca_keys,
        }
    }

    #[test]
    fn a_flipped_bit_is_attributed_to_its_file_and_repaired() {
        use Credential::{Ca, CaKeys, Certificate, Key, Roster};
        let (mut intact, roster) = voter();
        assert!(intact.inspect(1, None).is_empty());
        for file in [Roster, Ca, Certificate, Key, CaKeys] {
            let original = text_of(&mut intact, file).clone();
            for text in corruptions(&original).step_by(7) {
                let mut stored = intact.clone();
                *text_of(&mut stored, file) = text;
                let mut found = stored.inspect(1, Some(&roster));
                let files: Vec<_> = found.iter().map(|it| it.file).collect();
                assert_eq!(files, [file], "{}", text_of(&mut stored, file));
                match found.remove(0).replacement {
                    Some(text) => *text_of(&mut stored, file) = text,
                    None if file == Key => continue,
                    None => panic!("{file:?} is not repaired"),
                }
                assert!(stored.inspect(1, None).is_empty());
            }
        }
    }

    #[test]
    fn a_roster_without_checksum_is_compared_with_the_database() {
        let (mut stored, roster) = voter();
        stored.roster = roster.encode();
        assert!(stored.inspect(1, Some(&roster)).is_empty());
        stored.roster = stored.roster.replace("https://a:1", "https://a:3");
        assert_eq!(stored.inspect(1, Some(&roster))[0].file, Credential::Roster);
    }

    #[test]
    fn a_crash_between_certificate_and_key_is_no_corruption() {
        let (mut stored, _) = voter();
        stored.next_key = PrivateKey::generate().unwrap().pem();
        assert!(stored.interrupted_switch().is_none());
        std::mem::swap(&mut stored.key, &mut stored.next_key);
        assert_eq!(stored.interrupted_switch().unwrap().pem(), stored.next_key);
        assert!(stored.inspect(1, None).is_empty());
    }
}
