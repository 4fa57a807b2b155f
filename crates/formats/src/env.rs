//! `.env` files: `NAME=value` lines, with optional quotes, comments and `export`.
//!
//! An unquoted value ends at the line's end or at a `#` after a space. Quoted values may span
//! lines. Only double quotes have escapes, and nothing is expanded.

use crate::tree::{Member, Node};
use crate::{Invalid, Lines};

const BLANK: [char; 2] = [' ', '\t'];
/// Variables whose assignment a shell evaluates as arithmetic, which can run commands.
const ARITHMETIC: &str = "COLUMNS EGID EUID FUNCNEST GID HISTCMD HISTSIZE LINENO LINES MAILCHECK \
                          OPTIND PPID RANDOM SECONDS SHLVL SRANDOM TMOUT UID";
/// Variables that a shell runs or expands by itself, for example before each prompt.
const COMMANDS: &str = "MAILPATH PROMPT_COMMAND PS0 PS1 PS2 PS3 PS4";

pub(crate) fn read(text: &str) -> Result<Node, Invalid> {
    let lines = Lines::of(text);
    let mut members = Vec::new();
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        if rest.starts_with('#') {
            rest = split_line(rest).1;
        } else {
            let line = lines.at(text.len() - rest.len());
            let invalid = |why| Invalid::at(line, why);
            let (name, after_name) = name(rest).ok_or_else(|| invalid("expected NAME=value"))?;
            let (value, after_value) = value(after_name).map_err(invalid)?;
            members.push(Member::text(name, line, &value));
            rest = after_value;
        }
        rest = rest.trim_start();
    }
    Node::map(members)
}

fn split_line(text: &str) -> (&str, &str) {
    text.split_once('\n').unwrap_or((text, ""))
}

/// Returns the name, and the text after its `=`.
fn name(text: &str) -> Option<(&str, &str)> {
    let (name, rest) = text.split_once('=')?;
    let name = name.trim_end_matches(BLANK);
    let exported = name.strip_prefix("export").filter(|it| it.starts_with(BLANK));
    let name = exported.unwrap_or(name).trim_start_matches(BLANK);
    let is_valid = name.chars().all(|it| it.is_alphanumeric() || "_-./:".contains(it));
    (is_valid && !name.is_empty()).then_some((name, rest))
}

/// Returns the value, and the text after its last line.
fn value(text: &str) -> Result<(String, &str), &'static str> {
    let mut rest = text.trim_start_matches(BLANK);
    if !rest.starts_with(['\'', '"']) {
        let (line, rest) = split_line(text);
        let comment = [" #", "\t#"].iter().filter_map(|start| line.find(start)).min();
        return Ok((line[..comment.unwrap_or(line.len())].trim_matches(BLANK).into(), rest));
    }
    // Adjacent parts are joined, as in a shell's 'it'\''s'.
    let mut value = String::new();
    loop {
        rest = if let Some(inside) = rest.strip_prefix('\'') {
            let (part, after) = inside.split_once('\'').ok_or("the quote ' is not closed")?;
            value.push_str(part);
            after
        } else if let Some(inside) = rest.strip_prefix('"') {
            double_quoted(inside, &mut value).ok_or("the quote \" is not closed")?
        } else if let Some(after) = rest.strip_prefix("\\'") {
            value.push('\'');
            after
        } else {
            break;
        };
    }
    let (tail, rest) = split_line(rest);
    match tail.trim_start().chars().next() {
        None | Some('#') => Ok((value, rest)),
        Some(_) => Err("text follows the closing quote; check the value's quotes"),
    }
}

/// Appends the text up to the closing quote to `value`, and returns the text after that quote.
fn double_quoted<'a>(text: &'a str, value: &mut String) -> Option<&'a str> {
    let mut letters = text.chars();
    loop {
        match letters.next()? {
            '"' => return Some(letters.as_str()),
            '\\' => match letters.next()? {
                'n' => value.push('\n'),
                'r' => value.push('\r'),
                't' => value.push('\t'),
                letter @ ('"' | '\\' | '$' | '`') => value.push(letter),
                letter => value.extend(['\\', letter]),
            },
            letter => value.push(letter),
        }
    }
}

/// Checks that a shell and [`read`] both take the assignment literally.
pub(crate) fn check(name: &str, value: &str) -> Result<(), &'static str> {
    let is_in = |names: &str| names.split(' ').any(|it| it == name);
    let is_variable = name.starts_with(|it: char| !it.is_ascii_digit())
        && name.chars().all(|it| it.is_ascii_alphanumeric() || it == '_');
    let is_evaluated = is_in(COMMANDS)
        || name.starts_with("BASH_")
        || ((is_in(ARITHMETIC) || name == "BASHPID")
            && !value.bytes().all(|it| it.is_ascii_digit()))
        || (name == "ENV" && value.contains(['$', '`']));
    if !is_variable {
        Err("a variable's name has only letters, digits and _, and does not begin with a digit")
    } else if is_evaluated {
        Err("a shell would evaluate the value of this variable")
    } else if value.contains(['\0', '\r']) || value.contains("\n\u{feff}") {
        Err("its value has a NUL, a carriage return or a byte-order mark")
    } else {
        Ok(())
    }
}

/// Every pair has passed [`check`].
pub(crate) fn write(pairs: &[(&str, &str)]) -> String {
    let line = |(name, value): &(&str, &str)| {
        // Few dotenv libraries understand '\'', so double quotes are used where they are safe.
        if value.contains('\'') && !value.contains(['"', '\\', '$', '`', '!']) {
            format!("{name}=\"{value}\"\n")
        } else {
            format!("{name}='{}'\n", value.replace('\'', r"'\''"))
        }
    };
    pairs.iter().map(line).collect()
}
