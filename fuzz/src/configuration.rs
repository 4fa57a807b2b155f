//! Configuration files: in each format, any bytes are an error or distinct keys, and these survive
//! being written and read again.

use std::collections::BTreeMap;

use api::document::assemble;
use formats::Format::{Csv, Env, Json, Properties, Toml, Yaml};
use formats::{
    Format, Options, Parsed, Writable, format_unless_export, is_ambiguous, read, to_json, to_yaml,
    wrapped_names, write,
};

fn keys_of(Parsed { settings, .. }: Parsed) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let count = settings.len();
    let keys: BTreeMap<_, _> =
        settings.into_iter().map(|it| (it.key.into(), it.value.into())).collect();
    assert_eq!(keys.len(), count);
    keys
}

/// Typed readers accept the keys of every file that can be imported.
fn check_typed(format: Format, data: &[u8]) {
    for documents in [&[][..], &[1, 2]] {
        let Ok(Parsed { mut settings, .. }) =
            read(format, data, Options { typed: true, documents })
        else {
            continue;
        };
        settings.sort_by(|a, b| a.key.cmp(&b.key));
        let entries =
            settings.iter().map(|it| (it.key.as_bytes(), it.value.as_bytes(), it.content_type()));
        let document = assemble(b"", entries).expect("the keys of an import");
        let _ = (to_json(&document), to_yaml(&document));
    }
}

/// One input.
pub fn run(data: &[u8]) {
    let _ = (format_unless_export(None, data), wrapped_names(data), is_ambiguous(data));
    for format in [Json, Yaml, Toml, Env, Properties, Csv] {
        check_typed(format, data);
        let Ok(mut parsed) = read(format, data, Options::default()) else { continue };
        parsed.settings.sort_by(|a, b| a.key.cmp(&b.key));
        let keys = keys_of(parsed.clone());
        let entries = parsed
            .settings
            .iter()
            .map(|it| (it.key.as_bytes(), it.value.as_bytes(), it.content_type()));
        for (to, from) in [(Writable::Json, Json), (Writable::Yaml, Yaml), (Writable::Env, Env)] {
            if let Ok(file) = write(to, entries.clone()).map(|it| it.text) {
                assert_eq!(
                    keys_of(read(from, file.as_bytes(), Options::default()).expect(&file)),
                    keys
                );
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
