//! Warnings about settings that may not be stored as their author meant them.

use std::collections::{BTreeMap, BTreeSet};

/// The most keys that one message names.
const NAMED_MAX: usize = 5;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Warning {
    TypeLost,
    AmbiguousType,
    NestedSlash,
    TopLevelSlash,
    EmptyTable,
    Reference,
    Latin1,
}

impl Warning {
    fn text(self) -> &'static str {
        match self {
            Self::TypeLost => {
                "values such as 1.10, 0x1F and ~ are stored as strings, to keep their spelling; \
                 --typed keeps their types"
            }
            Self::AmbiguousType => {
                "dates and values such as yes, on, 0640 and inf are stored as strings; write true, \
                 false or a decimal number, or add quotes"
            }
            Self::NestedSlash => "a slash in a name starts a folder; --typed keeps such names",
            Self::TopLevelSlash => "a slash in a top-level name starts a folder",
            Self::EmptyTable => "an empty table is not stored; --typed stores it as {}",
            Self::Reference => {
                "a variable is not expanded; `mmapctl import` expands only ${NAME} of an earlier \
                 line, and single quotes keep a literal $"
            }
            Self::Latin1 => "the file is not UTF-8, so it is read as ISO 8859-1, as Java does",
        }
    }
}

#[derive(Default)]
pub(crate) struct Warnings(BTreeMap<Warning, BTreeSet<String>>);

impl Warnings {
    pub(crate) fn add(&mut self, warning: Warning, key: &str) {
        self.0.entry(warning).or_default().insert(key.into());
    }

    /// One message for each kind of warning.
    pub(crate) fn messages(&self) -> Vec<String> {
        self.0.iter().map(|(kind, keys)| format!("{}: {}", name_keys(keys), kind.text())).collect()
    }
}

/// Quotes the first few keys for a message, and counts the others.
pub fn name_keys(keys: impl IntoIterator<Item = impl AsRef<[u8]>>) -> String {
    let mut keys = keys.into_iter();
    let named = keys.by_ref().take(NAMED_MAX);
    let named: Vec<_> =
        named.map(|it| format!("{:?}", String::from_utf8_lossy(it.as_ref()))).collect();
    match keys.count() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}
