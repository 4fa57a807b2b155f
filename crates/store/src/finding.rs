//! Reports of corruption in files.

use raft::types::{Index, LogId};

/// Number of findings to keep. Further ones are only counted.
const FINDINGS_MAX: usize = 1000;

/// The kind of data that was lost to corruption.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Severity {
    /// Nothing: a second copy is intact.
    Spare,
    /// Entries of the log.
    #[default]
    Entries,
    /// Term and vote of the node.
    Vote,
    /// Keys of the database, or the path to them.
    Keys,
    /// Parts are intact but contradict each other.
    Contradiction,
}

/// One instance of corruption.
#[derive(Clone, Debug, Default)]
pub struct Finding {
    /// File name.
    pub file: String,
    /// Offset in the file.
    pub offset: u64,
    /// The part of the format.
    pub what: &'static str,
    /// What is wrong.
    pub why: String,
    /// The kind of data that was lost.
    pub harm: Severity,
    /// The first and the last affected entry, if known.
    pub entries: Option<(Index, Index)>,
    /// The affected entry, if it is a single one with an intact header.
    pub entry: Option<LogId>,
}

impl Finding {
    /// [`Self::why`] without the keys that it quotes, for the log.
    #[must_use]
    pub fn why_without_keys(&self) -> String {
        match (self.why.split_once('"'), self.why.rsplit_once('"')) {
            (Some((before, _)), Some((_, after))) => format!("{before}\"...\"{after}"),
            _ => self.why.clone(),
        }
    }
}

/// All findings, in order of discovery.
#[derive(Clone, Debug, Default)]
pub struct Findings {
    /// The first thousand findings.
    pub list: Vec<Finding>,
    /// Number of further findings.
    pub omitted: u64,
}

impl Findings {
    /// Adds a finding, or only counts it if the list is full.
    pub fn push(&mut self, finding: Finding) {
        if self.list.len() < FINDINGS_MAX {
            self.list.push(finding);
        } else {
            self.omitted += 1;
        }
    }

    /// Whether no corruption was found.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_removed_for_the_log() {
        let logged =
            |why: &str| Finding { why: why.into(), ..Finding::default() }.why_without_keys();
        assert_eq!(
            logged(r#"lost: the keys from "a\"" to below "b" on"#),
            r#"lost: the keys from "..." on"#
        );
        assert_eq!(logged("lost: all keys"), "lost: all keys");
    }
}
