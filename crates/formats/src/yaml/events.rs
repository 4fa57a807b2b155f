//! The YAML parser's events, reduced to those that make up nodes.

use granit_parser::{ErrorKind, Event as Raw, Parser, ScalarStyle, ScanError};

use crate::{Cause, Invalid};

/// They look like spaces, but YAML reads them as letters.
const NO_BREAK_SPACES: [char; 3] = ['\u{a0}', '\u{2007}', '\u{202f}'];

pub(super) enum Kind {
    Scalar {
        text: String,
        is_plain: bool,
    },
    Alias(usize),
    ListStart,
    MapStart,
    /// The end of a list or a map.
    End,
}

pub(super) struct Event {
    pub(super) kind: Kind,
    /// The ID of the node's anchor, or 0.
    pub(super) anchor: usize,
    /// The tag with its handle resolved.
    pub(super) tag: Option<String>,
    pub(super) line: usize,
}

pub(super) type Events<'a> = Box<dyn Iterator<Item = Result<Event, Invalid>> + 'a>;

fn syntax_error(error: &ScanError) -> Invalid {
    let line = error.marker().line();
    // The scanner looks ahead, so it can reach its own limit first.
    if matches!(error.kind(), ErrorKind::RecursionLimitExceeded) {
        Invalid::too_deep(line)
    } else {
        Invalid::at(line, error.info())
    }
}

/// Rejects an unquoted scalar that begins or ends with a no-break space, which its author took for
/// indentation or padding.
fn check_edges(text: &str, first_line: usize, last_line: usize) -> Result<(), Invalid> {
    for (edge, line) in [(text.chars().next(), first_line), (text.chars().next_back(), last_line)] {
        if let Some(space) = edge.filter(|it| NO_BREAK_SPACES.contains(it)) {
            let why = format!(
                "a name or value begins or ends with a no-break space (U+{:04X}); replace it with a \
                 space, or add quotes to keep it",
                u32::from(space)
            );
            return Err(Invalid::at(line, why).caused_by(Cause::NoBreakSpace));
        }
    }
    Ok(())
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the other events are not nodes")]
pub(super) fn parse(text: &str) -> Events<'_> {
    let as_libyaml = granit_parser::options! { block_scalar_eof_without_line_feed: true };
    Box::new(Parser::new_from_str_with_options(text, as_libyaml).filter_map(|parsed| {
        let (raw, span) = match parsed {
            Ok(parsed) => parsed,
            Err(error) => return Some(Err(syntax_error(&error))),
        };
        let anchor = raw.anchor_id().unwrap_or(0);
        let tag = raw.tag().map(|tag| [tag.handle(), tag.suffix()].concat());
        let kind = match raw {
            Raw::Scalar { style: ScalarStyle::Plain { implicit, .. }, value, .. } => {
                let text = if implicit { String::new() } else { value.into() };
                if let Err(why) = check_edges(&text, span.start.line(), span.end.line()) {
                    return Some(Err(why));
                }
                Kind::Scalar { text, is_plain: true }
            }
            Raw::Scalar { value, .. } => Kind::Scalar { text: value.into(), is_plain: false },
            Raw::Alias { anchor_id, .. } => Kind::Alias(anchor_id),
            Raw::SequenceStart { .. } => Kind::ListStart,
            Raw::MappingStart { .. } => Kind::MapStart,
            Raw::SequenceEnd { .. } | Raw::MappingEnd { .. } => Kind::End,
            _ => return None,
        };
        Some(Ok(Event { kind, anchor, tag, line: span.start.line() }))
    }))
}
