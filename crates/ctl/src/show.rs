//! Output: tables for people, JSON for scripts.

use std::io::{self, ErrorKind, IsTerminal, Write as _};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;
use unicode_width::UnicodeWidthStr as _;

pub use super::notice::{aside, text};
use super::{Failure, Output};
use api::show_duration;
pub use api::units::approximate_size as size;

/// Is standard output closed? It is global because a process has only one standard output.
static GONE: AtomicBool = AtomicBool::new(false);

/// Whether the reader has closed standard output. Streaming commands stop then.
pub fn gone() -> bool {
    GONE.load(Ordering::Relaxed)
}

/// Writes to standard output. A closed output is not an error: the command still finishes its work,
/// and its exit code reports the result.
///
/// # Errors
/// The bytes cannot be written.
pub fn bytes(bytes: &[u8]) -> Result<(), Failure> {
    if gone() {
        return Ok(());
    }
    let mut out = io::stdout().lock();
    match out.write_all(bytes).and_then(|()| out.flush()) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => {
            GONE.store(true, Ordering::Relaxed);
            Ok(())
        }
        result => {
            result.map_err(|error| Failure::other(format!("the output cannot be written: {error}")))
        }
    }
}

/// Prints one warning that names these keys, if there are any.
pub(crate) fn warn_about(keys: impl IntoIterator<Item = impl AsRef<[u8]>>, why: &str) {
    let keys = formats::name_keys(keys);
    if !keys.is_empty() {
        aside(&format!("warning: {keys}: {why}"));
    }
}

/// Warns if other users can read this secret file.
pub fn warn_if_exposed(path: &std::path::Path) {
    if let Some(warning) = files::exposure(path) {
        aside(&format!("warning: {}: {warning}", path.display()));
    }
}

/// The prefix that selects the same keys as a pattern such as `app/*`. For `app/*.tmp` it would
/// select more, which must not be suggested for a deletion or a permission.
pub(crate) fn prefix_of_pattern(pattern: &[u8]) -> Option<&[u8]> {
    pattern.strip_suffix(b"*").filter(|start| !start.is_empty() && !start.contains(&b'*'))
}

/// Warns if a prefix or key looks like a pattern.
pub(crate) fn warn_if_wildcard(scope: &[u8]) {
    if scope.contains(&b'*') {
        let advice = prefix_of_pattern(scope).map_or_else(String::new, |start| {
            format!("; the prefix \"{}\" covers all keys that begin with it", text(start))
        });
        let scope = text(scope);
        aside(&format!(
            "warning: * in \"{scope}\" is an ordinary character, not a wildcard{advice}"
        ));
    }
}

/// Like [`warn_if_wildcard`], for a command that does not know yet whether any key matches. Names such
/// as `certs/*.example.com` get no warning.
pub(crate) fn warn_if_final_wildcard(scope: &[u8]) {
    if scope.ends_with(b"*") {
        warn_if_wildcard(scope);
    }
}

/// A progress bar on standard error, if that is a terminal. `steps` is the total, if it is known.
/// `template` is in the format of `indicatif`.
pub fn progress(steps: Option<u64>, template: &str, what: String) -> ProgressBar {
    if !io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let bar = steps.map_or_else(ProgressBar::new_spinner, ProgressBar::new);
    if let Ok(style) = ProgressStyle::with_template(template) {
        bar.set_style(style);
    }
    bar.with_message(what)
}

/// Prints a line of text.
pub fn line(text: &str) -> Result<(), Failure> {
    bytes(format!("{text}\n").as_bytes())
}

/// Prints a line of JSON.
pub fn json(what: &impl Serialize) -> Result<(), Failure> {
    let text = serde_json::to_string(what).map_err(|error| Failure::other(error.to_string()))?;
    line(&text)
}

/// Prints JSON or text, depending on the output format.
pub fn either(
    output: Output,
    what: &impl Serialize,
    people: impl FnOnce() -> String,
) -> Result<(), Failure> {
    if output == Output::Json { json(what) } else { line(&people()) }
}

/// Whether a person reads standard output, so that it may have lines that scripts do not expect.
pub(crate) fn is_for_people(output: Output) -> bool {
    output == Output::Table && io::stdout().is_terminal()
}

/// Whether values that nobody has asked for may be printed. CI systems keep their logs, and some
/// provide a terminal.
pub(crate) fn may_show_values(output: Output) -> bool {
    is_for_people(output) && std::env::var_os("CI").is_none_or(|it| it.is_empty())
}

/// May the output contain colours? See <https://no-color.org>.
pub fn colour() -> bool {
    let set = |name: &str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    let dumb = std::env::var_os("TERM").is_some_and(|term| term == "dumb");
    io::stdout().is_terminal() && !set("NO_COLOR") && !dumb
}

/// Like [`text`], shortened for the cell of a table.
pub fn short(bytes: &[u8]) -> String {
    const WIDTH: usize = 60;
    let whole = text(bytes);
    match whole.char_indices().nth(WIDTH) {
        Some((end, _)) => format!("{}...", &whole[..end]),
        None => whole,
    }
}

/// The value, or a dash if there is none.
pub fn maybe(what: Option<impl ToString>) -> String {
    what.map_or_else(|| "-".into(), |what| what.to_string())
}

/// The duration, or a dash if there is none. Scripts get one number and its unit.
pub fn duration(time: Option<Duration>) -> String {
    let for_people = |time| readable_duration(time).filter(|_| io::stdout().is_terminal());
    maybe(time.map(|time| for_people(time).unwrap_or_else(|| show_duration(time))))
}

/// Splits a duration into days, hours, minutes and whole seconds. `None`: it is so short that
/// its milliseconds matter.
fn readable_duration(time: Duration) -> Option<String> {
    let seconds = Some(time.as_secs()).filter(|seconds| *seconds >= 10)?;
    let parts = [
        (seconds / 86_400, 'd'),
        (seconds / 3_600 % 24, 'h'),
        (seconds / 60 % 60, 'm'),
        (seconds % 60, 's'),
    ];
    let parts = parts.iter().filter(|(count, _)| *count > 0);
    Some(parts.map(|(count, unit)| format!("{count}{unit}")).collect::<Vec<_>>().concat())
}

/// Prints a table. On a terminal, its headings are bold.
pub fn table(head: &[&str], rows: &[Vec<String>]) -> Result<(), Failure> {
    Table::new(head).rows(rows)
}

/// A table that is printed in parts.
#[derive(Debug)]
pub struct Table {
    head: Vec<String>,
    /// The widths of the columns so far. They only grow.
    widths: Vec<usize>,
    /// Have the headings been printed?
    begun: bool,
}

impl Table {
    /// Creates a table with these headings.
    pub fn new(head: &[&str]) -> Self {
        let head: Vec<String> = head.iter().map(|&cell| cell.to_owned()).collect();
        let widths = head.iter().map(String::len).collect();
        Self { head, widths, begun: false }
    }

    /// Prints more rows. The first call prints the headings too.
    pub fn rows(&mut self, rows: &[Vec<String>]) -> Result<(), Failure> {
        bytes(self.lines(rows, colour()).as_bytes())
    }

    fn lines(&mut self, rows: &[Vec<String>], colour: bool) -> String {
        for row in rows {
            for (width, cell) in self.widths.iter_mut().zip(row) {
                *width = (*width).max(cell.width());
            }
        }
        let mut all = String::new();
        if !self.begun {
            self.begun = true;
            let line = self.line(&self.head);
            all.push_str(&if colour { format!("\x1b[1m{line}\x1b[0m") } else { line });
            all.push('\n');
        }
        for row in rows {
            all.push_str(&self.line(row));
            all.push('\n');
        }
        all
    }

    fn line(&self, cells: &[String]) -> String {
        let mut line = String::new();
        for (cell, width) in cells.iter().zip(&self.widths) {
            line.push_str(cell);
            line.push_str(&" ".repeat(width.saturating_sub(cell.width()) + 2));
        }
        line.truncate(line.trim_end().len());
        line
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_durations_are_split_into_units() {
        let readable = |millis| readable_duration(Duration::from_millis(millis));
        assert_eq!(readable(9_999), None);
        for (millis, text) in
            [(28_994, "28s"), (60_000, "1m"), (3_601_500, "1h1s"), (2_591_999_816, "29d23h59m59s")]
        {
            assert_eq!(readable(millis).as_deref(), Some(text));
        }
    }

    #[test]
    fn columns_fit_their_widest_cell() {
        let rows = [vec!["a".to_owned(), "1".into()], vec!["longer".into(), "2".into()]];
        let lines = |colour| Table::new(&["KEY", "N"]).lines(&rows, colour);
        assert_eq!(lines(false), "KEY     N\na       1\nlonger  2\n");
        assert!(lines(true).starts_with("\x1b[1mKEY     N\x1b[0m\n"));
    }

    #[test]
    fn wide_and_combining_characters_are_aligned() {
        let rows = ["\u{65e5}\u{672c}", "e\u{301}"].map(|key| vec![key.to_owned(), "1".into()]);
        let lines = Table::new(&["KEY", "N"]).lines(&rows, false);
        assert_eq!(lines, "KEY   N\n\u{65e5}\u{672c}  1\ne\u{301}     1\n");
    }

    #[test]
    fn later_rows_keep_the_column_widths() {
        let mut table = Table::new(&["KEY", "N"]);
        let mut lines = |key: &str| table.lines(&[vec![key.to_owned(), "1".into()]], false);
        assert_eq!(lines("longer"), "KEY     N\nlonger  1\n");
        assert_eq!(lines("a"), "a       1\n");
        assert_eq!(table.lines(&[], false), "");
        assert_eq!(Table::new(&["KEY", "N"]).lines(&[], false), "KEY  N\n");
    }

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(text(b"a\x1b[2Jb\n\xff"), "a\\u{1b}[2Jb\\n\u{fffd}");
        assert_eq!(short("\u{e9}".repeat(61).as_bytes()), format!("{}...", "\u{e9}".repeat(60)));
    }

    #[test]
    fn sizes_have_units() {
        assert_eq!(size(900), "900B");
        assert_eq!(size(1536), "1.5 KiB");
    }
}
