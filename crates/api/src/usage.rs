//! Reports on what takes up space and who sends requests.

use serde::{Deserialize, Serialize};

/// The space taken by the readable keys with a prefix.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({
    "revision": 42, "bytes": 8300, "keys": 42, "more": false,
    "folders": [{"prefix": "shop/", "bytes": 8200, "keys": 41}]
})))]
pub struct UsageReport {
    /// The revision that was measured.
    pub revision: u64,
    /// The total size of keys, values and their metadata, without history.
    pub bytes: u64,
    /// The total number of keys, including those in no folder.
    pub keys: u64,
    /// The folders directly below the prefix, largest first.
    pub folders: Vec<FolderUsage>,
    /// Smaller folders were left out. The totals include them.
    pub more: bool,
}

/// The space taken by one folder and its subfolders.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct FolderUsage {
    /// The folder's prefix, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    /// Otherwise the prefix in base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix_b64: Option<String>,
    /// The size of keys, values and their metadata.
    pub bytes: u64,
    /// The number of keys.
    pub keys: u64,
}

/// The busiest callers and key prefixes.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(example = json!({
    "nodes": [1, 2], "missing": [3],
    "callers": [{"name": "owner:shop", "requests": 120.5, "bytes": 9100.0, "rejections": 0.0, "watches": 3}],
    "prefixes": [{"name": "shop/", "requests": 120.5, "bytes": 9100.0, "rejections": 0.0, "watches": 3}]
})))]
pub struct TopReport {
    /// The nodes whose requests are counted.
    pub nodes: Vec<u64>,
    /// The nodes that returned no statistics.
    pub missing: Vec<u64>,
    /// Owners, tokens without an owner, and the addresses of anonymous clients.
    pub callers: Vec<TopRow>,
    /// Readable prefixes of one or two path segments. A folder includes its subfolders. The empty
    /// prefix stands for requests outside any folder.
    pub prefixes: Vec<TopRow>,
}

/// The activity of one caller or prefix, averaged over the last 5 to 10 seconds.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct TopRow {
    /// The caller or the prefix.
    pub name: String,
    /// Requests per second, including rejected ones.
    pub requests: f64,
    /// Bytes per second, of written keys and values and of response bodies.
    pub bytes: f64,
    /// Requests per second that a quota or limit rejected.
    pub rejections: f64,
    /// Open watches.
    pub watches: u64,
}

/// The column by which a [`TopReport`] is sorted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TopOrder {
    /// Requests per second.
    #[default]
    Requests,
    /// Bytes per second.
    Bytes,
    /// Open watches.
    Watches,
    /// Rejections per second.
    Rejections,
}

impl TopOrder {
    /// The value of the query parameter `sort`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Requests => "requests",
            Self::Bytes => "bytes",
            Self::Watches => "watches",
            Self::Rejections => "rejections",
        }
    }
}

impl std::str::FromStr for TopOrder {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        [Self::Requests, Self::Bytes, Self::Watches, Self::Rejections]
            .into_iter()
            .find(|order| order.as_str().eq_ignore_ascii_case(text))
            .ok_or("expected requests, bytes, watches or rejections")
    }
}
