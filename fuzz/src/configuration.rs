//! Configuration files: in each format, any bytes are an error or distinct keys, and these survive
//! being written and read again.

use std::collections::BTreeMap;

use formats::Format::{Csv, Env, Json, Properties, Toml, Yaml};
use formats::{Setting, Writable, is_ambiguous, read, read_unless_export, write};

fn keys_of(settings: Vec<Setting>) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let count = settings.len();
    let keys: BTreeMap<_, _> =
        settings.into_iter().map(|it| (it.key.into(), it.value.into())).collect();
    assert_eq!(keys.len(), count);
    keys
}

/// One input.
pub fn run(data: &[u8]) {
    let _ = (read_unless_export(None, data), is_ambiguous(data));
    for format in [Json, Yaml, Toml, Env, Properties, Csv] {
        let Ok(keys) = read(format, data).map(keys_of) else { continue };
        for (to, from) in [(Writable::Json, Json), (Writable::Yaml, Yaml), (Writable::Env, Env)] {
            if let Ok(file) = write(to, &keys) {
                assert_eq!(keys_of(read(from, file.as_bytes()).expect(&file)), keys);
            }
        }
    }
}

/// One file of each format.
#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    [
        "{\"a\": {\"value\": 1.10, \"b\": [null, {}]}, \"a/c\": \"\\u00e9\"}",
        "a: &x {b: 007}\nc:\n  <<: *x\n  d: |\n    e\n  f: [!!str 1, ~]\n",
        "a = 2026-12-31\n[b.c]\nd = [0x1, {}]\n[[e]]\n",
        "# note\nexport A='it'\\''s'\nB=\"c\\n\nd\" # note\nE=f g\n",
        "! note\na.b : c,\\\n  d\ne\\ f=\\ud83d\\ude00\n",
        "Title;\nKey;Value\na;\"b\n\"\"c\"\"\"\n",
    ]
    .map(Vec::from)
    .into()
}
