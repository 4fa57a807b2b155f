//! CSV with the columns `key` and `value`. The header row determines the delimiter. Rows above the
//! header, empty rows and other columns are ignored.

use csv_core::{ReadFieldResult, Reader, ReaderBuilder};

use crate::tree::{Member, Node};
use crate::{Invalid, Lines};

const DELIMITERS: [u8; 4] = *b",;\t|";
/// How many lines are searched for the header.
const HEADER_LINES: usize = 20;

pub(crate) fn read(text: &str) -> Result<Node, Invalid> {
    let lines = Lines::of(text);
    let (header, start) = find_header(text)?;
    let mut rows = Rows::new(&text[start..], header.delimiter);
    let mut members = Vec::new();
    loop {
        let line = lines.at(text.len() - rows.rest.trim_start_matches('\n').len());
        let invalid = |why| Invalid::at(line, why);
        let Some(row) = rows.next_row().map_err(invalid)? else { return Node::map(members) };
        if row.iter().any(|cell| !cell.text.trim().is_empty()) {
            let (key, value) = header.setting(&row).map_err(invalid)?;
            members.push(Member::text(key, line, value));
        }
    }
}

/// Returns the header, and the offset of the line after it.
fn find_header(text: &str) -> Result<(Header, usize), Invalid> {
    let mut end = 0;
    for line in text.split_inclusive('\n').take(HEADER_LINES) {
        end += line.len();
        if let Some(header) = DELIMITERS.iter().find_map(|it| Header::parse(line, *it)) {
            return Ok((header, end));
        }
    }
    Err(Invalid::new(format!(
        "none of the first {HEADER_LINES} lines is a header with one column \"key\" and one column \
         \"value\"; add the line key,value"
    )))
}

struct Header {
    delimiter: u8,
    key: usize,
    value: usize,
    /// The number of columns, up to the last one that has a name.
    width: usize,
    /// Whether spaces surround the column name `value`. They are not part of the values then.
    is_padded: bool,
}

impl Header {
    fn parse(line: &str, delimiter: u8) -> Option<Self> {
        let row = Rows::new(line, delimiter).next_row().ok()??;
        let column = |name: &str| {
            let mut matches = (0..row.len()).filter(|at| row[*at].is_named(name));
            matches.next().filter(|_| matches.next().is_none())
        };
        let (key, value) = (column("key")?, column("value")?);
        let width = 1 + row.iter().rposition(|cell| !cell.is_named(""))?;
        Some(Self {
            delimiter,
            key,
            value,
            width,
            is_padded: row[value].text.len() > "value".len(),
        })
    }

    fn setting<'a>(&self, row: &'a [Cell]) -> Result<(&'a str, &'a str), &'static str> {
        if row.iter().skip(self.width).any(|cell| !cell.is_named("")) {
            return Err("the row has more columns than the header; quote a value with a delimiter");
        }
        let (key, value) = row
            .get(self.key)
            .zip(row.get(self.value))
            .ok_or("the row has fewer columns than the header")?;
        if key.is_named("") {
            return Err("the key is empty");
        }
        if key.is_named("key") && value.is_named("value") {
            return Err("the header is repeated; remove this line");
        }
        Ok((key.content(true)?, value.content(self.is_padded)?))
    }
}

struct Cell {
    text: String,
    is_quoted: bool,
}

impl Cell {
    fn is_named(&self, name: &str) -> bool {
        self.text.trim().eq_ignore_ascii_case(name)
    }

    fn content(&self, is_padded: bool) -> Result<&str, &'static str> {
        if self.is_quoted || !is_padded {
            Ok(&self.text)
        } else if self.text.trim_start().starts_with('"') {
            Err("a space precedes an opening quote; remove it")
        } else {
            Ok(self.text.trim())
        }
    }
}

struct Rows<'a> {
    parser: Reader,
    delimiter: char,
    rest: &'a str,
}

impl<'a> Rows<'a> {
    fn new(text: &'a str, delimiter: u8) -> Self {
        let parser = ReaderBuilder::new().delimiter(delimiter).build();
        Self { parser, delimiter: delimiter.into(), rest: text }
    }

    fn next_row(&mut self) -> Result<Option<Vec<Cell>>, &'static str> {
        let mut row = Vec::new();
        let mut content = Vec::new();
        let mut buffer = [0; 256];
        let mut used = 0;
        loop {
            let (result, read, written) =
                self.parser.read_field(&self.rest.as_bytes()[used..], &mut buffer);
            used += read;
            content.extend_from_slice(&buffer[..written]);
            match result {
                ReadFieldResult::InputEmpty | ReadFieldResult::OutputFull => {}
                ReadFieldResult::End => return Ok(None),
                ReadFieldResult::Field { record_end } => {
                    let (raw, rest) = self.rest.split_at(std::mem::take(&mut used));
                    self.rest = rest;
                    row.push(self.cell(raw, &String::from_utf8_lossy(&content))?);
                    content.clear();
                    if record_end {
                        return Ok(Some(row));
                    }
                }
            }
        }
    }

    /// The parser accepts any quoting, so an unclosed quote would swallow the following rows. This
    /// compares its result with `raw`, the text that it consumed.
    fn cell(&self, raw: &str, content: &str) -> Result<Cell, &'static str> {
        let raw = raw.trim_start_matches('\n');
        if !raw.starts_with('"') {
            return Ok(Cell { text: content.into(), is_quoted: false });
        }
        let raw = raw.strip_suffix([self.delimiter, '\n']).unwrap_or(raw);
        let quoted = raw.trim_end_matches([' ', '\t']);
        let text = content.strip_suffix(&raw[quoted.len()..]).unwrap_or(content);
        if quoted != format!("\"{}\"", text.replace('"', "\"\"")) {
            return Err(
                "a quote is not closed, or text follows it; write \"\" for a quote in a value",
            );
        }
        Ok(Cell { text: text.into(), is_quoted: true })
    }
}
