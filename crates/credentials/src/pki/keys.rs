//! ECDSA P-256 keys, and the certificates that they sign.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SignatureAlgorithm,
};
use rustls::SignatureScheme;
use rustls::crypto::ring::default_provider;
use rustls::pki_types::UnixTime;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::{Hosts, PkiError, random};

/// A CA's validity in seconds since 1970: from the year 2000 to the end of 9999, which means "no
/// expiry" (RFC 5280, 4.1.2.5). Clients keep the CA, so it must not depend on the signer's clock.
const CA_VALIDITY: Range<Duration> =
    Duration::from_secs(946_684_800)..Duration::from_secs(253_402_300_799);
const LIFETIME_MAX: Duration = Duration::from_hours(20 * 365 * 24);
/// Other certificates are backdated by this much, which covers a clock in the wrong time zone.
pub const CLOCK_SKEW: Duration = Duration::from_hours(24);

/// An uncompressed point. Serialized in base64.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(try_from = "String", into = "String")]
pub struct PublicKey(Vec<u8>);

impl PublicKey {
    pub(crate) fn new(point: &[u8]) -> Option<Self> {
        (point.len() == 65 && point[0] == 4).then(|| Self(point.to_vec()))
    }

    /// The SHA-256 of the `SubjectPublicKeyInfo`.
    #[must_use]
    pub fn pin(&self) -> [u8; 32] {
        Sha256::digest(self.subject_public_key_info()).into()
    }

    /// [`Self::pin`] in hexadecimal.
    #[must_use]
    pub fn fingerprint(&self) -> String {
        hex::encode(self.pin())
    }

    /// A CA's name is derived from its key, so signing needs only the key.
    fn ca_params(&self) -> CertificateParams {
        let mut params = CertificateParams::default();
        params
            .distinguished_name
            .push(DnType::CommonName, format!("mmapd CA {:.16}", self.fingerprint()));
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params
    }
}

impl PublicKeyData for PublicKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

impl TryFrom<String> for PublicKey {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let key = STANDARD.decode(text).ok().and_then(|point| Self::new(&point));
        key.ok_or("expected an uncompressed P-256 point in base64")
    }
}

impl From<PublicKey> for String {
    fn from(key: PublicKey) -> Self {
        STANDARD.encode(key.0)
    }
}

/// A private key. The simulator substitutes keys that need no cryptography.
pub trait SigningKey: Clone {
    fn public(&self) -> PublicKey;

    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, PkiError>;

    /// Whether `signature` is the result of [`Self::sign`] with the private half of `key`.
    fn verify(key: &PublicKey, message: &[u8], signature: &[u8]) -> bool;
}

impl SigningKey for PrivateKey {
    fn public(&self) -> PublicKey {
        Self::public(self)
    }

    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, PkiError> {
        Ok(rcgen::SigningKey::sign(&*self.0, message)?)
    }

    fn verify(key: &PublicKey, message: &[u8], signature: &[u8]) -> bool {
        let schemes = default_provider().signature_verification_algorithms.mapping.iter();
        schemes
            .filter(|(scheme, _)| *scheme == SignatureScheme::ECDSA_NISTP256_SHA256)
            .flat_map(|(_, algorithms)| *algorithms)
            .any(|it| it.verify_signature(&key.0, message, signature).is_ok())
    }
}

/// The key of a member or a CA.
#[derive(Clone)]
pub struct PrivateKey(Arc<KeyPair>);

impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PrivateKey").finish_non_exhaustive()
    }
}

impl PrivateKey {
    pub fn generate() -> Result<Self, PkiError> {
        Ok(Self(Arc::new(KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?)))
    }

    /// The intact keys in a PEM file.
    #[must_use]
    pub fn parse_all(pem: &str) -> Vec<Self> {
        pem.split_inclusive("-----END PRIVATE KEY-----")
            .filter_map(|pem| KeyPair::from_pem_and_sign_algo(pem, &PKCS_ECDSA_P256_SHA256).ok())
            .map(|pair| Self(Arc::new(pair)))
            .collect()
    }

    #[must_use]
    pub fn pem(&self) -> String {
        self.0.serialize_pem()
    }

    #[must_use]
    pub fn public(&self) -> PublicKey {
        PublicKey(self.0.der_bytes().to_vec())
    }

    pub(super) fn sign_ca(&self, key: &PublicKey) -> Result<String, PkiError> {
        self.sign_for(key.ca_params(), key, CA_VALIDITY)
    }

    pub(super) fn sign_member(
        &self,
        id: u64,
        hosts: &Hosts,
        key: &PublicKey,
        lifetime: Duration,
    ) -> Result<String, PkiError> {
        let mut params = CertificateParams::new(Vec::from_iter(hosts.clone()))?;
        params.distinguished_name.push(DnType::CommonName, format!("mmapd member {id}"));
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let now = Duration::from_secs(UnixTime::now().as_secs());
        self.sign_for(params, key, now.saturating_sub(CLOCK_SKEW)..now + lifetime.min(LIFETIME_MAX))
    }

    fn sign_for(
        &self,
        mut params: CertificateParams,
        key: &PublicKey,
        validity: Range<Duration>,
    ) -> Result<String, PkiError> {
        let epoch = rcgen::date_time_ymd(1970, 1, 1);
        params.not_before = epoch + validity.start;
        params.not_after = epoch + validity.end;
        // By default rcgen derives it from the key, which a renewal does not change.
        params.serial_number = Some(random()?.to_vec().into());
        params.use_authority_key_identifier_extension = true;
        Ok(params.signed_by(key, &Issuer::new(self.public().ca_params(), &*self.0))?.pem())
    }
}
