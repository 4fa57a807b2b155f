//! Nests keys at their slashes, for JSON and YAML that load back as the same keys and bytes.

use api::document::{Map, Value};

use crate::DEPTH_MAX;
use crate::scalar::reads_back;

/// A key, its stored text, and that text as JSON, if it may be written without quotes.
#[derive(Clone, Copy)]
pub(crate) struct Item<'a> {
    pub(crate) key: &'a str,
    pub(crate) text: &'a str,
    pub(crate) json: Option<&'a Value>,
}

impl Item<'_> {
    pub(crate) fn value(&self) -> Value {
        self.json.cloned().unwrap_or_else(|| Value::Text(self.text.into()))
    }
}

/// Whether `json`, once it is written as the value of `key`, is read as one key with the JSON `text`.
/// A map would become a folder, `1.0` would become text, a string would lose its quotes, and a list
/// its spaces.
pub(crate) fn loads_back(key: &str, text: &str, json: &Value) -> bool {
    let is_one_value = match json {
        Value::Null | Value::List(_) => true,
        Value::Literal(_) => reads_back(text),
        Value::Map(map) => map.is_empty(),
        Value::Text(_) => false,
    };
    is_one_value
        && key.split('/').count().min(DEPTH_MAX) + levels(json) <= DEPTH_MAX
        && serde_json::to_string(json).is_ok_and(|compact| compact == text)
}

fn levels(json: &Value) -> usize {
    match json {
        Value::Null | Value::Literal(_) | Value::Text(_) => 0,
        Value::List(items) => 1 + items.iter().map(levels).max().unwrap_or(0),
        Value::Map(map) => 1 + map.values().map(levels).max().unwrap_or(0),
    }
}

/// `items` is sorted by key. A name cannot be both a value and a folder, so if the key `a` exists,
/// `a/b` keeps its slash. So do the keys below the deepest level.
pub(crate) fn nest(items: &[Item<'_>]) -> Map {
    nest_at(items, 1)
}

fn nest_at(items: &[Item<'_>], depth: usize) -> Map {
    let is_key = |name: &str| items.binary_search_by(|it| it.key.cmp(name)).is_ok();
    let mut map = Map::new();
    let mut rest = items;
    while let Some(item) = rest.first() {
        match item.key.split_once('/').filter(|(name, _)| depth < DEPTH_MAX && !is_key(name)) {
            Some((name, _)) => {
                let folder = &item.key[..=name.len()];
                let inside = rest
                    .iter()
                    .map_while(|it| Some(Item { key: it.key.strip_prefix(folder)?, ..*it }));
                let inside: Vec<_> = inside.collect();
                map.insert(name.into(), Value::Map(nest_at(&inside, depth + 1)));
                rest = &rest[inside.len()..];
            }
            None => {
                map.insert(item.key.into(), item.value());
                rest = &rest[1..];
            }
        }
    }
    map
}
