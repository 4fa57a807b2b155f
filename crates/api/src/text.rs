//! Decodes user-supplied text: config files, tokens, certificates, JSON and commands.
//!
//! All such text goes through this module. It strips byte-order marks, which some editors put at
//! the start of a file and which end up in the middle of concatenated files. It accepts LF, CRLF
//! and CR line endings. A file may be UTF-8, or UTF-16 with a byte-order mark, as Windows PowerShell
//! writes it. Any other encoding is an error that names it, because guessing could store wrong characters.
//!
//! Stored values are opaque bytes and never pass through this module.

use std::borrow::Cow;
use std::fmt;
use std::io::{self, BufRead, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};

/// The byte-order mark.
const MARK: char = '\u{feff}';
/// Text that is copied from a web page has it in place of some spaces.
pub const NO_BREAK_SPACE: &str = "\u{a0}";
const QUOTES: [char; 2] = ['"', '\''];
/// How much is read at once.
const PIECE: usize = 64 << 10;

/// Why the input is not text. The message suggests a fix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotText {
    /// UTF-16 without a byte-order mark, or where only UTF-8 is allowed.
    Utf16,
    /// UTF-16 with an incomplete character.
    BrokenUtf16,
    /// A byte on this line is not UTF-8.
    Other {
        /// The number of the line, from 1.
        line: u64,
    },
}

impl fmt::Display for NotText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Utf16 => f.write_str("it is in UTF-16; save it as UTF-8"),
            Self::BrokenUtf16 => {
                f.write_str("it is truncated or corrupt: a UTF-16 character is incomplete")
            }
            Self::Other { line } => write!(
                f,
                "line {line} is not in UTF-8, but perhaps in Windows-1252; save the file as UTF-8"
            ),
        }
    }
}

impl std::error::Error for NotText {}

/// The text of a file, without byte-order marks. Each line ends with LF or CRLF.
///
/// # Errors
/// The bytes are neither UTF-8, nor UTF-16 with a byte-order mark.
pub fn read_text(bytes: &[u8]) -> Result<Cow<'_, str>, NotText> {
    match Encoding::for_bom(bytes) {
        Some((encoding, _)) if encoding != UTF_8 => {
            let text = encoding.decode_without_bom_handling_and_without_replacement(bytes);
            Ok(plain(&text.ok_or(NotText::BrokenUtf16)?, true).into_owned().into())
        }
        Some(_) | None => read_utf8(bytes),
    }
}

/// Like [`read_text`], for protocols that prescribe UTF-8.
///
/// # Errors
/// The bytes are not UTF-8.
pub fn read_utf8(bytes: &[u8]) -> Result<Cow<'_, str>, NotText> {
    if is_utf16(bytes) {
        return Err(NotText::Utf16);
    }
    let text = std::str::from_utf8(bytes).map_err(|error| {
        let before = bytes.get(..error.valid_up_to()).unwrap_or_default();
        NotText::Other { line: 1 + lines_in(before) }
    })?;
    Ok(plain(text, true))
}

/// Whether these bytes begin like text in UTF-16, with or without a byte-order mark. No text in
/// UTF-8 has a zero byte.
fn is_utf16(bytes: &[u8]) -> bool {
    matches!(bytes, [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, 1..=0x7f, ..] | [1..=0x7f, 0, ..])
}

/// The number of line ends.
fn lines_in(text: &[u8]) -> u64 {
    let ends = text.iter().zip(text.iter().skip(1).chain([&0]));
    ends.filter(|(byte, next)| **byte == b'\n' || (**byte == b'\r' && **next != b'\n')).count()
        as u64
}

/// The text without byte-order marks at the start of lines, and with LF in place of a lone CR.
/// `is_start`: `text` starts at the beginning of a line.
fn plain(text: &str, is_start: bool) -> Cow<'_, str> {
    let text = if is_start { text.strip_prefix(MARK).unwrap_or(text) } else { text };
    let has_lone_cr = text.split('\r').skip(1).any(|rest| !rest.starts_with('\n'));
    if !has_lone_cr && !text.contains("\n\u{feff}") {
        return Cow::Borrowed(text);
    }
    let lines = text.replace("\r\n", "\n").replace('\r', "\n");
    Cow::Owned(lines.replace("\n\u{feff}", "\n"))
}

/// A streaming version of [`read_text`].
#[expect(missing_debug_implementations, reason = "it holds a `Decoder`")]
pub struct TextReader<R> {
    input: R,
    decoder: Decoder,
    /// The last piece ended with a CR, which may be half of a CRLF, and is not in `text` yet.
    has_pending_cr: bool,
    text: Vec<u8>,
    /// Bytes of `text` already consumed.
    taken: usize,
    /// The number of line ends before the next piece.
    lines: u64,
    /// Whether the next piece starts at the beginning of a line.
    is_start: bool,
    is_first: bool,
    is_over: bool,
}

impl<R: Read> TextReader<R> {
    /// Reads text from `input`. If that is not text, the error has a [`NotText`]; see [`not_text`].
    pub fn new(input: R) -> Self {
        Self {
            input,
            decoder: UTF_8.new_decoder(),
            has_pending_cr: false,
            text: Vec::new(),
            taken: 0,
            lines: 0,
            is_start: true,
            is_first: true,
            is_over: false,
        }
    }

    /// Reads the next piece into `text`.
    fn advance(&mut self) -> io::Result<()> {
        let mut raw = Vec::new();
        self.is_over = self.input.by_ref().take(PIECE as u64).read_to_end(&mut raw)? == 0;
        if std::mem::take(&mut self.is_first) && is_utf16(&raw) && Encoding::for_bom(&raw).is_none()
        {
            return Err(io::Error::other(NotText::Utf16));
        }
        let mut text = String::from(if self.has_pending_cr { "\r" } else { "" });
        let most = self.decoder.max_utf8_buffer_length_without_replacement(raw.len());
        text.reserve(most.expect("a piece is small"));
        let (result, _) =
            self.decoder.decode_to_string_without_replacement(&raw, &mut text, self.is_over);
        if result != DecoderResult::InputEmpty {
            let line = 1 + self.lines + lines_in(text.as_bytes());
            let is_utf8 = self.decoder.encoding() == UTF_8;
            return Err(io::Error::other(if is_utf8 {
                NotText::Other { line }
            } else {
                NotText::BrokenUtf16
            }));
        }
        self.has_pending_cr = !self.is_over && text.ends_with('\r');
        if self.has_pending_cr {
            text.pop();
        }
        self.lines += lines_in(text.as_bytes());
        self.text = plain(&text, self.is_start).into_owned().into_bytes();
        self.taken = 0;
        if !text.is_empty() {
            self.is_start = text.ends_with(['\n', '\r']);
        }
        Ok(())
    }
}

impl<R: Read> BufRead for TextReader<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.taken >= self.text.len() && !self.is_over {
            self.advance()?;
        }
        Ok(self.text.get(self.taken..).unwrap_or_default())
    }

    fn consume(&mut self, amount: usize) {
        self.taken += amount;
    }
}

impl<R: Read> Read for TextReader<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.fill_buf()?.read(into)?;
        self.consume(read);
        Ok(read)
    }
}

/// Extracts the encoding error from an error of [`TextReader`], if it is one.
#[must_use]
pub fn not_text(error: &io::Error) -> Option<NotText> {
    error.get_ref()?.downcast_ref().copied()
}

/// Describes an error in the JSON `text`, with its likely cause.
#[must_use]
pub fn explain_json(error: &serde_json::Error, text: &[u8]) -> String {
    explain_json_at(error, rest_of_line(error, text))
}

/// Whether a no-break space in the JSON `text` has caused the error. [`explain_json`] then says so.
#[must_use]
pub fn is_at_no_break_space(error: &serde_json::Error, text: &[u8]) -> bool {
    rejects_no_break_space(error, rest_of_line(error, text))
}

fn rejects_no_break_space(error: &serde_json::Error, rest: &[u8]) -> bool {
    error.is_syntax() && rest.starts_with(NO_BREAK_SPACE.as_bytes())
}

/// The line of the error, from the byte at which the parser stopped.
fn rest_of_line<'a>(error: &serde_json::Error, text: &'a [u8]) -> &'a [u8] {
    let line = text.split(|byte| *byte == b'\n').nth(error.line().saturating_sub(1));
    line.and_then(|line| line.get(error.column().saturating_sub(1)..)).unwrap_or_default()
}

/// Like [`explain_json`]. `rest` begins with the byte at which the parser stopped.
pub(crate) fn explain_json_at(error: &serde_json::Error, rest: &[u8]) -> String {
    let message = error.to_string();
    if error.is_eof() {
        format!("the file is truncated: {message}")
    } else if rejects_no_break_space(error, rest) {
        format!("{message}; replace the no-break space (U+00A0) there with a space")
    } else if message.starts_with("expected value") || message.starts_with("invalid number") {
        format!("{message}; JSON has no NaN or Infinity, and text needs double quotes")
    } else {
        message
    }
}

/// Trims whitespace, byte-order marks and one pair of quotes around a value.
#[must_use]
pub fn bare(text: &str) -> &str {
    let text = text.trim_matches(is_blank);
    let inner = QUOTES.into_iter().find_map(|quote| {
        let inner = text.strip_prefix(quote)?.strip_suffix(quote)?;
        (!inner.contains(quote)).then_some(inner)
    });
    inner.map_or(text, |inner| inner.trim_matches(is_blank))
}

/// Whether this character is whitespace or a byte-order mark.
#[must_use]
pub fn is_blank(letter: char) -> bool {
    letter.is_whitespace() || letter == MARK
}

/// One line of a key or credentials file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Credential<'a> {
    /// The variable's name, or empty if the line has only a value.
    pub name: &'a str,
    /// The value, without quotes and without a comment.
    pub value: &'a str,
}

impl fmt::Debug for Credential<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credential(..)")
    }
}

impl<'a> Credential<'a> {
    /// Reads `VALUE`, `SOME_NAME=VALUE` or `export NAME=VALUE`.
    #[must_use]
    pub fn of_line(line: &'a str) -> Self {
        let line = line.trim_matches(is_blank);
        let comment = line.find(" #").into_iter().chain(line.find("\t#")).min();
        let line = &line[..comment.unwrap_or(line.len())];
        let exported = line.strip_prefix("export").filter(|rest| rest.starts_with([' ', '\t']));
        let assignment = exported.unwrap_or(line).split_once('=').and_then(|(name, value)| {
            let name = name.trim();
            let is_name = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
            // A secret in base64 may end with = or ==.
            let is_padding = value.bytes().all(|byte| byte == b'=');
            let is_variable = exported.is_some() || (name.contains('_') && !is_padding);
            (is_name && is_variable).then(|| Self { name, value: bare(value) })
        });
        assignment.unwrap_or(Self { name: "", value: bare(line) })
    }
}

/// The lines of a key or credentials file, without blank lines and comments. `text` is the result
/// of [`read_text`].
pub fn credentials(text: &str) -> impl Iterator<Item = Credential<'_>> {
    let lines = text.lines().map(|line| line.trim_matches(is_blank));
    lines.filter(|line| !line.is_empty() && !line.starts_with('#')).map(Credential::of_line)
}

/// A password is taken literally. Returns a warning if that is unlikely to be meant.
#[must_use]
pub fn password_warning(password: &str) -> Option<&'static str> {
    if password.trim() != password {
        Some("the whitespace at the start or end is part of the password")
    } else if bare(password) != password {
        Some("the quotes are part of the password")
    } else if password.starts_with("export ") && password.contains('=') {
        Some("the whole line is the password, including `export` and the variable's name")
    } else {
        None
    }
}

/// Normalizes a PEM file for parsing: strips byte-order marks, whitespace around lines, and quotes
/// around blocks. Comments may be in any encoding.
///
/// # Errors
/// A message that names the file's actual format and how to convert it.
pub fn read_pem(bytes: &[u8]) -> Result<String, &'static str> {
    // A DER SEQUENCE with a long-form length, or a short one that starts with an INTEGER, as small
    // keys do.
    if matches!(bytes, [0x30, 0x81..=0x83, ..] | [0x30, _, 2, 1, ..]) {
        return Err("is in the binary form DER; convert it to PEM with openssl");
    }
    let text = match read_text(bytes) {
        Ok(text) => text,
        Err(NotText::Utf16) => return Err("is in UTF-16; save it as UTF-8"),
        Err(NotText::BrokenUtf16) => return Err("is truncated or corrupt UTF-16"),
        Err(NotText::Other { .. }) => {
            plain(&String::from_utf8_lossy(bytes), true).into_owned().into()
        }
    };
    if text.contains("-----BEGIN ENCRYPTED") || text.contains("Proc-Type: 4,ENCRYPTED") {
        return Err(
            "is encrypted, and passphrases are not supported; decrypt it with `openssl pkey`",
        );
    }
    Ok(text.lines().flat_map(|line| [line.trim().trim_matches(QUOTES), "\n"]).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The same text in the forms that editors save, and as it is read.
    const FORMS: [(&[u8], &str); 8] = [
        (b"", ""),
        (b"a\nb\n", "a\nb\n"),
        (b"a\r\nb\r\n", "a\r\nb\r\n"),
        (b"a\rb\r", "a\nb\n"),
        ("\u{feff}a\n\u{feff}b\n".as_bytes(), "a\nb\n"),
        ("a\u{feff}b".as_bytes(), "a\u{feff}b"),
        ("\u{feff}\u{e9}\r\u{feff}\u{fc}".as_bytes(), "\u{e9}\n\u{fc}"),
        ("\u{feff}".as_bytes(), ""),
    ];

    /// Gives its bytes in parts of this length.
    struct Slow<'a>(&'a [u8], usize);

    impl Read for Slow<'_> {
        fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
            let len = self.1.min(self.0.len()).min(into.len());
            let (now, later) = self.0.split_at(len);
            into[..len].copy_from_slice(now);
            self.0 = later;
            Ok(len)
        }
    }

    /// With a byte-order mark, in both byte orders.
    fn utf16(text: &str) -> [Vec<u8>; 2] {
        let marked = format!("{MARK}{text}");
        [u16::to_le_bytes, u16::to_be_bytes]
            .map(|order| marked.encode_utf16().flat_map(order).collect())
    }

    #[test]
    fn utf16_is_decoded_across_pieces() {
        for shift in 0..4 {
            let text = "x".repeat(PIECE / 2 - shift) + "\u{1f600}\r\nb";
            for bytes in utf16(&text) {
                assert!(streamed(&bytes).expect("it is text") == text, "{shift}");
            }
        }
    }

    fn streamed(bytes: &[u8]) -> io::Result<String> {
        let mut text = String::new();
        TextReader::new(Slow(bytes, 3)).read_to_string(&mut text)?;
        Ok(text)
    }

    #[test]
    fn the_forms_of_a_text_read_alike() {
        for (bytes, want) in FORMS {
            assert_eq!(read_text(bytes).as_deref(), Ok(want));
            assert_eq!(streamed(bytes).expect("it is text"), want);
            let text = str::from_utf8(bytes).expect("UTF-8").trim_start_matches(MARK);
            for bytes in utf16(text) {
                assert_eq!(read_text(&bytes).as_deref(), Ok(want));
                assert_eq!(streamed(&bytes).expect("it is text"), want);
                assert_eq!(read_utf8(&bytes), Err(NotText::Utf16));
            }
        }
        // Characters, marks and line ends across the borders of pieces.
        for shift in 0..4 {
            let start = "x".repeat(PIECE - shift);
            for (rest, want) in
                [("\u{e9}\u{feff}", "\u{e9}\u{feff}"), ("\r\nb", "\r\nb"), ("\rb", "\nb")]
            {
                let read = streamed(format!("{start}{rest}").as_bytes()).expect("it is text");
                let read = read.replace("\r\n", "\n");
                assert!(read == format!("{start}{want}").replace("\r\n", "\n"), "{shift} {rest:?}");
            }
        }
    }

    #[test]
    fn a_credential_may_be_an_assignment_but_base64_is_none() {
        for (line, name, value) in [
            (" 'a' ", "", "a"),
            ("export\tA=\"b=c\" # old", "A", "b=c"),
            ("a_b = c#d", "a_b", "c#d"),
            ("export A_B=", "A_B", ""),
            ("a_b==", "", "a_b=="),
            ("a_b=", "", "a_b="),
            ("ab=c", "", "ab=c"),
            ("exported", "", "exported"),
        ] {
            let read = Credential::of_line(line);
            assert_eq!((read.name, read.value), (name, value), "{line}");
        }
    }

    #[test]
    fn other_encodings_are_named() {
        let [marked, _] = utf16("{\"a\"");
        for (bytes, want) in [
            (&marked[2..], NotText::Utf16),
            (&marked[..5], NotText::BrokenUtf16),
            (b"\xff\xfe\x00\xd8a\0", NotText::BrokenUtf16),
            (b"a\r\nb\rcaf\xe9\n", NotText::Other { line: 3 }),
            (b"caf\xc3", NotText::Other { line: 1 }),
        ] {
            assert_eq!(read_text(bytes), Err(want));
            assert_eq!(not_text(&streamed(bytes).expect_err("it is no text")), Some(want));
        }
    }

    #[test]
    fn a_certificate_may_be_indented_and_has_to_be_pem() {
        let pem = "\u{feff}  -----BEGIN X-----\r\n  AAAA \r\n  -----END X-----";
        assert_eq!(
            read_pem(pem.as_bytes()),
            Ok("-----BEGIN X-----\nAAAA\n-----END X-----\n".into())
        );
        assert_eq!(read_pem(&utf16(" A \r\n")[0]), Ok("A\n".into()));
        assert!(read_pem(b"Subject: caf\xe9\n").is_ok(), "a comment");
        for (bytes, want) in [
            (&b"\x30\x82\x01\x0a"[..], "DER"),
            (b"\x30\x2e\x02\x01\x00", "DER"),
            (b"-\0-\0", "UTF-16"),
            (b"-----BEGIN ENCRYPTED PRIVATE KEY-----", "encrypted"),
        ] {
            assert!(read_pem(bytes).expect_err(want).contains(want));
        }
    }
}
