//! Join tokens, and the requests and responses of a cluster that has its own CA.

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};

const PREFIX: &str = "mmapd-join-";

/// What a new machine needs to join. Encoded, it is `mmapd-join-` and the base64url of the secret,
/// the pin, and each endpoint's `host:port,`.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    /// Random bytes. The cluster stores their hash.
    pub secret: [u8; 16],
    /// The SHA-256 of the CA's `SubjectPublicKeyInfo`.
    pub pin: [u8; 32],
    /// The `https` URLs of members.
    pub endpoints: Vec<String>,
}

impl JoinToken {
    /// Returns `None` if the text is not a complete join token.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let bytes = URL_SAFE_NO_PAD.decode(text.trim().strip_prefix(PREFIX)?).ok()?;
        let (secret, rest) = bytes.split_first_chunk()?;
        let (pin, rest) = rest.split_first_chunk()?;
        let hosts = str::from_utf8(rest).ok()?.strip_suffix(',')?;
        let endpoints = hosts.split(',').map(|host| format!("https://{host}")).collect();
        let is_valid =
            hosts.bytes().all(|it| it.is_ascii_alphanumeric() || b".-_:[],".contains(&it));
        is_valid.then_some(Self { secret: *secret, pin: *pin, endpoints })
    }

    /// The token as text, including its secret.
    #[must_use]
    pub fn encode(&self) -> String {
        let mut bytes = [&self.secret[..], &self.pin].concat();
        for url in &self.endpoints {
            bytes.extend(url.trim_start_matches("https://").bytes().chain(*b","));
        }
        format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
    }

    /// Whether the text appears to contain a join token, and so must not be printed.
    #[must_use]
    pub fn occurs_in(text: &str) -> bool {
        let is_encoded = |it: &u8| it.is_ascii_alphanumeric() || b"-_".contains(it);
        text.match_indices(PREFIX)
            .any(|(at, _)| text[at..].bytes().take_while(is_encoded).nth(64).is_some())
    }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinToken").field("endpoints", &self.endpoints).finish_non_exhaustive()
    }
}

/// The options of a new join token.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({"ttl": "1h"})))]
#[serde(deny_unknown_fields)]
pub struct NewJoinToken {
    /// How long the token is valid: `1h` by default, at most `30d`.
    pub ttl: Option<String>,
}

/// A join token that has not been used yet.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct JoinTokenBody {
    /// Identifies the token for revocation and in the audit log.
    pub id: String,
    /// When the token expires.
    pub expires_at: String,
    /// The argument for `mmapd join`. Returned only on creation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
}

/// The valid join tokens.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct JoinTokenList {
    /// The tokens, ordered by ID.
    pub items: Vec<JoinTokenBody>,
}

/// A machine's request to become a member.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({
    "token": "mmapd-join-...", "url": "https://db2.example:3001", "public_key": "BA..."
})))]
#[serde(deny_unknown_fields)]
pub struct Enrollment {
    /// A join token.
    pub token: String,
    /// The URL at which others reach the node.
    pub url: String,
    /// The node's P-256 public key: an uncompressed point in base64.
    pub public_key: String,
    /// A dead member to remove first.
    pub replace: Option<u64>,
    /// The node's ID, if it is a member already and only needs a new certificate.
    pub member: Option<u64>,
}

/// The identity of a new member.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Enrolled {
    /// The node's ID.
    pub id: u64,
    /// The node's certificate chain, in PEM.
    pub certificate: String,
    /// The contents of the node's `roster.json`.
    pub roster: String,
    /// The member that responded, and already accepts the certificate.
    pub issuer: u64,
}

/// The cluster's CA.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct ClusterCa {
    /// The CA certificates that clients should trust, in PEM. There are two during a rotation.
    pub certificates: String,
    /// The SHA-256 of the CA's `SubjectPublicKeyInfo`, in hexadecimal.
    pub pin: String,
    /// The members' URLs.
    pub endpoints: Vec<String>,
    /// Whether a rotation is in progress.
    pub rotating: bool,
    /// The members that have not completed the current step of the rotation.
    pub waits_for: Vec<u64>,
}
