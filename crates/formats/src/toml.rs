//! TOML. Numbers and dates are copied from the text, at the positions that the parser reports.

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::tree::{Member, Node};
use crate::{DEPTH_MAX, Invalid, Lines};

pub(crate) fn read(text: &str) -> Result<Node, Invalid> {
    let reader = Reader { text, lines: Lines::of(text) };
    let table = DeTable::parse(text).map_err(|error| reader.syntax_error(&error))?;
    reader.table(table.get_ref(), 1)
}

struct Reader<'a> {
    text: &'a str,
    lines: Lines,
}

impl Reader<'_> {
    fn syntax_error(&self, error: &toml::de::Error) -> Invalid {
        let span = error.span().unwrap_or_default();
        let line = self.lines.at(span.start);
        if error.message() == "duplicate key" {
            let name = self.text.get(span).unwrap_or_default();
            Invalid::at(line, format!("{name:?} is already set in this table; remove one"))
        } else if error.message().contains("recurs") {
            Invalid::too_deep(line)
        } else {
            Invalid::at(line, error.message())
        }
    }

    fn table(&self, table: &DeTable<'_>, depth: usize) -> Result<Node, Invalid> {
        let mut members = Vec::new();
        for (name, value) in table {
            let node = self.node(value, depth + 1)?;
            // Unlike `a = {}`, a `[header]` with nothing below it is not a setting.
            let is_empty = matches!(&node, Node::Map(inner) if inner.is_empty());
            if !is_empty || self.written(value).starts_with('{') {
                let line = self.lines.at(name.span().start);
                members.push(Member { name: (&**name.get_ref()).into(), line, value: node });
            }
        }
        members.sort_by_key(|member| member.line);
        Node::map(members)
    }

    fn node(&self, value: &Spanned<DeValue<'_>>, depth: usize) -> Result<Node, Invalid> {
        match value.get_ref() {
            DeValue::Array(_) | DeValue::Table(_) if depth > DEPTH_MAX => {
                Err(Invalid::too_deep(self.lines.at(value.span().start)))
            }
            DeValue::Table(table) => self.table(table, depth),
            DeValue::Array(items) => {
                let items = items.iter().map(|item| self.node(item, depth + 1));
                Ok(Node::List(items.collect::<Result<_, _>>()?))
            }
            DeValue::String(text) => Ok(Node::Text((&**text).into())),
            DeValue::Integer(_)
            | DeValue::Float(_)
            | DeValue::Boolean(_)
            | DeValue::Datetime(_) => Ok(Node::Bare(self.written(value).into())),
        }
    }

    fn written(&self, value: &Spanned<DeValue<'_>>) -> &str {
        self.text.get(value.span()).unwrap_or_default()
    }
}
