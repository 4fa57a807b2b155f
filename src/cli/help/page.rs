//! The sections of a help page, as wrapped text.

use clap::Command;
use clap::builder::Styles;

pub(super) const WIDTH: usize = 100;
/// A longer name gets a line of its own.
const NAME_MAX: usize = 32;

/// The name of a command or option, and its description.
pub(super) type Row = (String, String);

/// Sections without content are left out.
#[derive(Default)]
pub(super) struct Page {
    sections: Vec<String>,
}

impl Page {
    /// Adds lines that must not be wrapped.
    pub(super) fn lines(&mut self, title: &str, lines: &[String]) {
        self.section(title, lines.iter().map(|line| format!("  {line}")).collect());
    }

    pub(super) fn table(&mut self, title: &str, rows: &[Row]) {
        let column = column(rows.iter());
        self.section(title, rows.iter().map(|row| lay_out(row, 2, column)).collect());
    }

    /// Adds one table with subtitles.
    pub(super) fn groups(&mut self, title: &str, groups: &[(&str, Vec<Row>)]) {
        let column = column(groups.iter().flat_map(|(_, rows)| rows));
        let mut lines = Vec::new();
        for (subtitle, rows) in groups.iter().filter(|(_, rows)| !rows.is_empty()) {
            lines.push(format!("\n  {subtitle}"));
            lines.extend(rows.iter().map(|row| lay_out(row, 4, column)));
        }
        self.section(title, lines);
    }

    /// Adds the text that a command declares with `after_help`.
    pub(super) fn details(&mut self, command: &Command) {
        self.sections.extend(command.get_after_help().map(ToString::to_string));
    }

    pub(super) fn paragraph(&mut self, text: &str) {
        self.sections.push(wrap(text, 0));
    }

    /// Adds a paragraph that begins on the line of its title.
    pub(super) fn note(&mut self, title: &str, text: &str) {
        self.sections.push(format!("{} {}", heading(title), wrap(text, title.len() + 2)));
    }

    pub(super) fn finish(self) -> String {
        plain(&self.sections.join("\n\n"))
    }

    fn section(&mut self, title: &str, lines: Vec<String>) {
        if !lines.is_empty() {
            self.sections.push(format!("{}\n{}", heading(title), lines.join("\n")));
        }
    }
}

/// Turns Markdown's code spans into quoted words.
pub(super) fn plain(text: &str) -> String {
    text.replace('`', "'")
}

/// clap removes the style unless the output is a terminal.
fn heading(title: &str) -> String {
    let style = *Styles::default().get_header();
    format!("{style}{title}:{style:#}")
}

/// The width of the names, with the gap after them.
fn column<'a>(rows: impl Iterator<Item = &'a Row>) -> usize {
    rows.map(|(name, _)| name.len()).filter(|len| *len <= NAME_MAX).max().unwrap_or_default() + 2
}

fn lay_out((name, text): &Row, indent: usize, column: usize) -> String {
    let margin = " ".repeat(indent);
    let text = wrap(text, indent + column);
    if text.is_empty() {
        format!("{margin}{}", wrap(name, indent))
    } else if name.len() > NAME_MAX {
        format!("{margin}{name}\n{margin}{:column$}{text}", "")
    } else {
        format!("{margin}{name:column$}{text}")
    }
}

/// Wraps text that begins at the column `indent`, and indents its further lines.
fn wrap(text: &str, indent: usize) -> String {
    let mut lines = Vec::new();
    for paragraph in text.lines() {
        let mut words = paragraph.split(' ');
        let mut line = words.next().unwrap_or_default().to_owned();
        for word in words {
            if indent + line.len() + 1 + word.len() > WIDTH {
                lines.push(std::mem::take(&mut line));
            } else {
                line.push(' ');
            }
            line.push_str(word);
        }
        lines.push(line);
    }
    lines.join(&format!("\n{:indent$}", ""))
}
