//! Messages on standard error, and untrusted text in them.

use std::io::{self, Write};

use super::exit::program;

/// Prints a message to standard error. Errors are ignored.
pub fn aside(text: &str) {
    let _ = writeln!(io::stderr(), "{}: {text}", program());
}

/// Like [`aside`], for a caller that must not wait for a full pipe.
pub(crate) fn aside_in_background(text: String) {
    let _ = std::thread::Builder::new().spawn(move || aside(&text));
}

/// Converts untrusted bytes to text without control characters, so that they cannot affect the
/// terminal.
pub fn text(bytes: &[u8]) -> String {
    let mut safe = String::with_capacity(bytes.len());
    for letter in String::from_utf8_lossy(bytes).chars() {
        if letter.is_control() {
            safe.extend(letter.escape_default());
        } else {
            safe.push(letter);
        }
    }
    safe
}
