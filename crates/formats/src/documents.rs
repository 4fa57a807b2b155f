//! Selects and merges the documents of a file, such as Spring's profiles.

use std::collections::HashMap;

use crate::Invalid;
use crate::tree::{Member, Node};

/// The most lines that an error lists.
const LISTED_MAX: usize = 10;

/// `documents` has the first line and the content of each non-empty document. `numbers` count from 1.
pub(crate) fn select(documents: &[(usize, Node)], numbers: &[usize]) -> Result<Node, Invalid> {
    let count = documents.len();
    if numbers.is_empty() && count > 1 {
        let lines: Vec<_> = documents.iter().take(LISTED_MAX).map(|it| it.0.to_string()).collect();
        return Err(Invalid::new(format!(
            "the file has {count} documents, which begin on lines {}; choose one with --document 1, \
             or merge several in order with --document 1,2",
            lines.join(", ")
        )));
    }
    let empty = Node::Map([].into());
    if numbers.is_empty() {
        return Ok(documents.first().map_or(empty, |it| it.1.clone()));
    }
    numbers.iter().try_fold(empty, |merged, number| match documents.get(number.wrapping_sub(1)) {
        Some((_, document @ Node::Map(_))) => Ok(merge(&merged, document)),
        Some((line, _)) => {
            Err(Invalid::at(*line, "the document must be a map of names and values"))
        }
        None => Err(Invalid::new(format!("there is no document {number}; the file has {count}"))),
    })
}

/// Maps are merged recursively. Any other value replaces the earlier one.
fn merge(earlier: &Node, later: &Node) -> Node {
    let (Node::Map(earlier), Node::Map(later)) = (earlier, later) else { return later.clone() };
    let positions: HashMap<_, usize> = earlier.iter().map(|it| &it.name).zip(0..).collect();
    let mut members = earlier.to_vec();
    for member in later.iter().cloned() {
        match positions.get(&member.name) {
            Some(&at) => {
                members[at] = Member { value: merge(&members[at].value, &member.value), ..member };
            }
            None => members.push(member),
        }
    }
    Node::Map(members.into())
}
