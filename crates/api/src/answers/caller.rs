//! The caller's identity and permissions.

use serde::{Deserialize, Serialize};

/// The authenticated caller, as seen by this node.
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
    /// The caller's permissions.
    pub rights: Vec<CallerRight>,
}

/// A permission: the verbs allowed on one key, a prefix, or a range. With none of them, on all keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
// A misspelled field would grant all keys.
#[serde(deny_unknown_fields)]
pub struct CallerRight {
    /// Any of `read`, `write`, `lease`, `lock`, `observe`, `operate` and `backup`.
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
    /// The range's first key, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start: Option<String>,
    /// The range's first key in base64, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start_b64: Option<String>,
    /// The range's exclusive end, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub end: Option<String>,
    /// The range's exclusive end in base64, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub end_b64: Option<String>,
}
