//! Case-insensitive search in keys and values.

use memchr::memmem::Finder;

use state::Item;

/// What a listing looks for.
#[derive(Clone, Debug)]
pub(crate) struct Search {
    /// The text in lower case.
    finder: Finder<'static>,
    in_values: bool,
}

impl Search {
    pub(crate) fn new(text: &[u8], in_values: bool) -> Self {
        let finder = Finder::new(lower_case(text, &mut Vec::new())).into_owned();
        Self { finder, in_values }
    }

    /// Whether the item has the text. `buffer` saves an allocation for each item.
    pub(crate) fn finds(&self, item: &Item<'_>, buffer: &mut Vec<u8>) -> bool {
        let mut has = |bytes| self.finder.find(lower_case(bytes, buffer)).is_some();
        has(item.key) || (self.in_values && has(item.record.value))
    }
}

/// Bytes that are not UTF-8 stay as they are.
fn lower_case<'a>(bytes: &[u8], out: &'a mut Vec<u8>) -> &'a [u8] {
    out.clear();
    if bytes.is_ascii() {
        out.extend(bytes.iter().map(u8::to_ascii_lowercase));
        return out;
    }
    for chunk in bytes.utf8_chunks() {
        // Some letters have two lower cases, such as the Greek sigma. They share the upper one.
        for letter in
            chunk.valid().chars().flat_map(char::to_uppercase).flat_map(char::to_lowercase)
        {
            out.extend_from_slice(letter.encode_utf8(&mut [0; 4]).as_bytes());
        }
        out.extend_from_slice(chunk.invalid());
    }
    out
}
