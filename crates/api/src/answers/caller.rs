//! Who the caller is.

use serde::{Deserialize, Serialize};

/// The caller as this node knows it.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({
    "name": "ci", "expires_at": "2099-01-31T00:00:00.000Z",
    "rights": [{"verbs": ["read", "write"], "prefix": "app/"}]
})))]
pub struct CallerBody {
    /// The name of the token or certificate. `null` without one.
    pub name: Option<String>,
    /// When the token expires. `null`: never.
    pub expires_at: Option<String>,
    /// What the caller may do.
    pub rights: Vec<CallerRight>,
}

/// Some verbs for one key, or for the keys with a prefix.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct CallerRight {
    /// Any of `read`, `write`, `lease`, `lock`, `observe` and `operate`.
    pub verbs: Vec<String>,
    /// The key, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The key in base64, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_b64: Option<String>,
    /// The prefix, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    /// The prefix in base64, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix_b64: Option<String>,
}
