//! Nests keys at their slashes, for the writers of JSON and YAML.

use crate::DEPTH_MAX;

pub(crate) enum Item<'a> {
    Value(&'a str),
    Folder(Vec<(&'a str, Item<'a>)>),
}

/// `pairs` is sorted by key. A name cannot be both a value and a folder, so if the key `a` exists,
/// `a/b` keeps its slash. So do the keys below the deepest level.
pub(crate) fn nest<'a>(pairs: &[(&'a str, &'a str)]) -> Vec<(&'a str, Item<'a>)> {
    nest_at(pairs, 1)
}

fn nest_at<'a>(pairs: &[(&'a str, &'a str)], depth: usize) -> Vec<(&'a str, Item<'a>)> {
    let is_key = |name: &str| pairs.binary_search_by(|(key, _)| (*key).cmp(name)).is_ok();
    let mut items = Vec::new();
    let mut rest = pairs;
    while let Some(&(key, value)) = rest.first() {
        match key.split_once('/').filter(|(name, _)| depth < DEPTH_MAX && !is_key(name)) {
            Some((name, _)) => {
                let folder = &key[..=name.len()];
                let inside =
                    rest.iter().map_while(|(key, value)| Some((key.strip_prefix(folder)?, *value)));
                let inside: Vec<_> = inside.collect();
                items.push((name, Item::Folder(nest_at(&inside, depth + 1))));
                rest = &rest[inside.len()..];
            }
            None => {
                items.push((key, Item::Value(value)));
                rest = &rest[1..];
            }
        }
    }
    items
}
