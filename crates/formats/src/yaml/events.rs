//! The YAML parser's events, reduced to those that make up nodes.

use granit_parser::{Event as Raw, Parser, ScalarStyle};

use crate::Invalid;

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

fn syntax_error(line: usize, why: &str) -> Invalid {
    // The scanner looks ahead, so it can reach its own limit first.
    if why == "recursion limit exceeded" { Invalid::too_deep(line) } else { Invalid::at(line, why) }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the other events are not nodes")]
pub(super) fn parse(text: &str) -> Events<'_> {
    let as_libyaml = granit_parser::options! { block_scalar_eof_without_line_feed: true };
    Box::new(Parser::new_from_str_with_options(text, as_libyaml).filter_map(|parsed| {
        let (raw, span) = match parsed {
            Ok(parsed) => parsed,
            Err(error) => return Some(Err(syntax_error(error.marker().line(), &error.info()))),
        };
        let anchor = raw.anchor_id().unwrap_or(0);
        let tag = raw.tag().map(|tag| [tag.handle(), tag.suffix()].concat());
        let kind = match raw {
            Raw::Scalar { style: ScalarStyle::Plain { implicit, .. }, value, .. } => {
                let text = if implicit { String::new() } else { value.into() };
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
