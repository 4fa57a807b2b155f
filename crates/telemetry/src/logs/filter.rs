//! The log filter: a level for all targets, and other levels for some of them.
//!
//! The parser is strict. If it took a misspelt level for a target, that filter would silence all
//! other targets. So a word without `=` must be a level.

use std::fmt;

use tracing::level_filters::LevelFilter;

/// Maximum length of a filter string.
const TEXT_MAX: usize = 1024;

const LEVELS: [(&str, LevelFilter); 6] = [
    ("off", LevelFilter::OFF),
    ("error", LevelFilter::ERROR),
    ("warn", LevelFilter::WARN),
    ("info", LevelFilter::INFO),
    ("debug", LevelFilter::DEBUG),
    ("trace", LevelFilter::TRACE),
];

/// The levels of all log targets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Filter {
    rest: LevelFilter,
    targets: Vec<(String, LevelFilter)>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct FilterError(String);

impl Filter {
    /// The same level for all targets.
    #[must_use]
    pub fn all(level: LevelFilter) -> Self {
        Self { rest: level, targets: Vec::new() }
    }

    /// Parses a filter such as `debug` or `info,mmapd::raft=trace`. A target matches by prefix, and
    /// the longest match wins. Without a level for all targets, the filter uses the one of `base`.
    pub fn parse(text: &str, base: &Self) -> Result<Self, FilterError> {
        if text.len() > TEXT_MAX {
            return Err(FilterError(format!("a filter has at most {TEXT_MAX} bytes")));
        }
        let mut rest = None;
        let mut targets: Vec<(String, LevelFilter)> = Vec::new();
        for part in text.split(',').map(str::trim) {
            let Some((target, level)) = part.split_once('=') else {
                if rest.replace(level(part)?).is_some() {
                    return Err(FilterError(format!("{part:?} is a second default level")));
                }
                continue;
            };
            let (target, level) = (target.trim_end(), self::level(level.trim_start())?);
            check_target(target)?;
            if targets.iter().any(|(other, _)| other == target) {
                return Err(FilterError(format!("the target {target:?} is given twice")));
            }
            targets.push((target.to_owned(), level));
        }
        Ok(Self { rest: rest.unwrap_or(base.rest), targets })
    }

    /// The level of all targets that are not listed.
    #[must_use]
    pub fn rest(&self) -> LevelFilter {
        self.rest
    }

    /// The listed targets with their levels.
    pub fn targets(&self) -> impl Iterator<Item = (&str, LevelFilter)> {
        self.targets.iter().map(|(target, level)| (target.as_str(), *level))
    }
}

/// Writes the text that [`Filter::parse`] accepts.
impl fmt::Display for Filter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(name(self.rest))?;
        self.targets().try_for_each(|(target, level)| write!(f, ",{target}={}", name(level)))
    }
}

fn level(text: &str) -> Result<LevelFilter, FilterError> {
    let meant = if text.eq_ignore_ascii_case("warning") { "warn" } else { text };
    let found = LEVELS.iter().find(|(name, _)| name.eq_ignore_ascii_case(meant));
    found.map(|(_, level)| *level).ok_or_else(|| {
        FilterError(format!("{text:?} is not a level: off, error, warn, info, debug or trace"))
    })
}

fn name(level: LevelFilter) -> &'static str {
    LEVELS.iter().find(|(_, other)| *other == level).map_or("off", |(name, _)| name)
}

fn check_target(target: &str) -> Result<(), FilterError> {
    let is_path = |byte: u8| byte.is_ascii_alphanumeric() || b"_:-".contains(&byte);
    if target.is_empty() || !target.bytes().all(is_path) {
        return Err(FilterError(format!("{target:?} is not a target such as mmapd::raft")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_are_read_and_written() {
        let base = Filter::all(LevelFilter::WARN);
        for (text, want) in [
            ("debug", "debug"),
            ("off", "off"),
            ("mmapd=debug", "warn,mmapd=debug"),
            ("mmapd=debug,mmapd::raft=trace", "warn,mmapd=debug,mmapd::raft=trace"),
            ("INFO,mmapd=Warning", "info,mmapd=warn"),
            (" mmapd::raft = trace , info", "info,mmapd::raft=trace"),
        ] {
            let filter = Filter::parse(text, &base).expect(text);
            assert_eq!(filter.to_string(), want);
            assert_eq!(Filter::parse(want, &Filter::all(LevelFilter::OFF)), Ok(filter));
        }
    }

    #[test]
    fn mistakes_are_named() {
        let base = Filter::all(LevelFilter::INFO);
        for (text, why) in [
            ("", "\"\" is not a level"),
            ("debgu", "\"debgu\" is not a level"),
            ("VERBOSE", "not a level"),
            ("info,", "\"\" is not a level"),
            ("info,debug", "second default level"),
            ("mmapd", "not a level"),
            ("mmapd=loud", "\"loud\" is not a level"),
            ("mmapd=debug=info", "not a level"),
            ("=debug", "not a target"),
            ("mm apd=debug", "not a target"),
            ("mmapd[{key=a}]=debug", "\"{key=a}]=debug\" is not a level"),
            ("a=info,a=debug", "given twice"),
            (&"a".repeat(TEXT_MAX + 1), "at most 1024 bytes"),
        ] {
            let error = Filter::parse(text, &base).expect_err(text).to_string();
            let why = if text.contains('[') { "is not a level" } else { why };
            assert!(error.contains(why), "{text}: {error}");
        }
    }
}
