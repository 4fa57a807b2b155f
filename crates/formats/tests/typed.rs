//! Reading files with their types, and rebuilding documents from keys.

use api::document::assemble;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use mmapd_formats::Format::{Env, Json, Properties, Toml, Yaml};
use mmapd_formats::{Format, Options, Parsed, read};
use serde_json::{Value, json};

const TYPED: Options<'static> = Options { typed: true, documents: &[] };

/// The document that a typed reader gets from the file's keys, and the warnings.
fn imported(format: Format, text: impl AsRef<[u8]>, options: Options<'_>) -> (String, String) {
    let Parsed { mut settings, warnings } =
        read(format, text.as_ref(), options).expect("a valid file");
    settings.sort_by(|a, b| a.key.cmp(&b.key));
    let entries =
        settings.iter().map(|it| (it.key.as_bytes(), it.value.as_bytes(), it.content_type()));
    let document = assemble(b"", entries).expect("valid keys");
    (serde_json::to_string(&document).expect("JSON"), warnings.join("\n"))
}

#[track_caller]
fn rejects(format: Format, text: &str, options: Options<'_>, cause: &str) {
    let why = read(format, text.as_bytes(), options).expect_err(cause).to_string();
    assert!(why.contains(cause), "{why}");
}

#[test]
fn the_shared_vectors_give_their_documents() {
    let vectors: Vec<Value> =
        serde_json::from_str(include_str!("../../../tests/fixtures/typed-values.json"))
            .expect("JSON");
    assert!(!vectors.is_empty());
    for vector in vectors {
        let entry = |it: &Value| {
            let text = |name: &str| it[name].as_str().unwrap_or_default().to_owned();
            let binary = STANDARD.decode(text("value_base64")).expect("base64");
            (text("key"), [text("value").into_bytes(), binary].concat(), text("content_type"))
        };
        let mut keys: Vec<_> = vector["keys"].as_array().expect("keys").iter().map(entry).collect();
        keys.sort();
        match assemble(b"", keys.iter().map(|it| (it.0.as_bytes(), &*it.1, &*it.2))) {
            Ok(document) => assert_eq!(json!(document), vector["document"], "{}", vector["name"]),
            Err(why) => {
                assert_eq!(str::from_utf8(&why.key).ok(), vector["error_key"].as_str(), "{vector}")
            }
        }
    }
}

#[test]
fn scalars_get_the_spelling_of_json_and_keep_their_digits() {
    let yaml = "True=true ~=null =null +1=1 1.10=1.10 .5=0.5 -1.=-1.0 1e-3=1e-3 0x1E=30 '4'=\"4\" \
                1.2.3=\"1.2.3\" nan=\"nan\" 123456789012345678901234567890=123456789012345678901234567890";
    let toml = "+1_000=1000 0b11=3 0xdead_beef=3735928559 1_0.5e0_1=10.5e01 false=false";
    for (format, separator, pairs) in [(Yaml, ":", yaml), (Toml, "=", toml)] {
        for (written, json) in pairs.split(' ').map(|pair| pair.split_once('=').expect("a pair")) {
            let expected = (format!("{{\"a\":{json}}}"), String::new());
            assert_eq!(imported(format, format!("a{separator} {written}\n"), TYPED), expected);
        }
    }
    assert_eq!(imported(Yaml, "c: |\n  x", TYPED).0, r#"{"c":"x"}"#);
    assert_eq!(imported(Yaml, "a: [True, !!int '5', !!str 5]", TYPED).0, r#"{"a":[true,5,"5"]}"#);
}

#[test]
fn ambiguous_scalars_stay_strings_with_a_warning() {
    let yaml = "NO yes On 0640 08 1_000 0b11 22:22 .inf 695e0514 2026-12-31 2026-12-31T07:32:00Z";
    for (format, separator, values) in [(Yaml, ":", yaml), (Toml, "=", "inf 2026-12-31 07:32:00")] {
        for value in values.split(' ') {
            let text = format!("a{separator} {value}\nb{separator} [{value}]\n");
            let (document, warnings) = imported(format, text, TYPED);
            assert_eq!(document, json!({"a": value, "b": [value]}).to_string());
            assert!(warnings.starts_with(r#""a", "b": dates"#), "{value}: {warnings}");
        }
    }
}

#[test]
fn a_plain_read_warns_where_a_typed_one_differs() {
    for (format, text, plain, key, typed) in [
        (Json, r#"{"a": 1.10}"#, r#"{"a":"1.10"}"#, "a", r#"{"a":1.10}"#),
        (
            Yaml,
            "a: {z/b: x, c: x}",
            r#"{"a":{"c":"x","z":{"b":"x"}}}"#,
            "a/z/b",
            r#"{"a":{"z/b":"x","c":"x"}}"#,
        ),
        (Toml, "[a.ping]", "{}", "a.ping", r#"{"a":{"ping":{}}}"#),
        (Env, "A=x\nB=${A}/${A}", r#"{"A":"x","B":"${A}/${A}"}"#, "B", r#"{"A":"x","B":"x/x"}"#),
    ] {
        let (document, warnings) = imported(format, text, Options::default());
        assert_eq!(document, plain);
        assert!(warnings.starts_with(&format!("{key:?}: ")), "{warnings}");
        assert_eq!(imported(format, text, TYPED), (typed.into(), String::new()));
    }
    assert!(imported(Yaml, "a/b: x", TYPED).1.contains("top-level"));
    rejects(Yaml, "a/b: 1\na: 2", TYPED, r#"key "a/b""#);
}

#[test]
fn env_references_expand_only_earlier_lines_outside_of_single_quotes() {
    let text = "A=x\nB=\"${A}\"'${A}'\"\\${A}\"\nC=${HOME}\nD=$A\nE=${A:-y}\nF=${G}\nG=5$";
    let (document, warnings) = imported(Env, text, TYPED);
    let expected = json!({
        "A": "x", "B": "x${A}${A}", "C": "${HOME}", "D": "$A", "E": "${A:-y}", "F": "${G}", "G": "5$",
    });
    assert_eq!(document, expected.to_string());
    assert!(warnings.starts_with(r#""C", "D", "E", "F": "#), "{warnings}");
    let doubling: Vec<_> =
        (0..64).map(|nth| format!("A{}=${{A{nth}}}${{A{nth}}}", nth + 1)).collect();
    rejects(Env, &doubling.join("\n"), TYPED, "more than 16 MiB");
}

#[test]
fn documents_are_selected_and_merged() {
    let select = |documents| Options { typed: true, documents };
    let yaml = "---\na: {b: 1, c: [1, 2]}\n---\nd: 1\n---\na: {c: [3]}\n";
    assert_eq!(imported(Yaml, yaml, select(&[1, 3])).0, r#"{"a":{"b":1,"c":[3]}}"#);
    rejects(Yaml, yaml, TYPED, "lines 2, 4, 6; choose one with --document");
    rejects(Yaml, yaml, select(&[0]), "no document 0");
    rejects(Yaml, yaml, select(&[4]), "no document 4");
    let properties = "a=1\n# title\n#---\nb=2\n#---\na=3\n";
    assert_eq!(imported(Properties, properties, select(&[1, 2])).0, r#"{"a":"3","b":"2"}"#);
    rejects(Properties, properties, Options::default(), "--document");
    rejects(Properties, "a=1\n!---\nb=2", TYPED, "--document");
    rejects(Properties, "a=1\n#---\nb=2", Options::default(), "--document");
}

#[test]
fn ordinary_files_are_read_with_and_without_types() {
    for options in [TYPED, Options::default()] {
        for (format, text, expected) in [
            (Json, "// x\n{\"a\": /* y\n*/ [\"//\", ], // z\n}", r#"{"a":["//"]}"#),
            (Yaml, "a:\n  b: [\n    \"x\"\n  ]\n", r#"{"a":{"b":["x"]}}"#),
            (Yaml, "a: \"x\ny\"\n", r#"{"a":"x y"}"#),
            (Yaml, "a: ['>=1.0']\n", r#"{"a":[">=1.0"]}"#),
        ] {
            assert_eq!(imported(format, text, options).0, expected);
            for order in [|unit| unit, u16::swap_bytes] {
                let units = [0xfeff].into_iter().chain(text.encode_utf16()).map(order);
                let utf16: Vec<_> = units.flat_map(u16::to_le_bytes).collect();
                assert_eq!(imported(format, utf16, options).0, expected);
            }
        }
        rejects(Yaml, "a: [>=1.0]\n", options, "line 1");
        assert_eq!(imported(Yaml, "a: |\n  x", options).0, r#"{"a":"x"}"#);
        let (document, warnings) = imported(Properties, b"a=caf\xe9", options);
        assert!(document == "{\"a\":\"caf\u{e9}\"}" && warnings.contains("8859-1"), "{warnings}");
    }
}

#[test]
fn values_that_would_be_misread_are_all_named() {
    let yaml =
        "a: no\nb: No\nc: off\nd: [Off]\ne: 1234e56\nf: [yes, {b: 0o17}]\ng: 'no'\nh: 1.0e3\n";
    rejects(Yaml, yaml, TYPED, r#""a", "b", "c", "d", "e", "f": no and off"#);
    let untyped = Options { typed: false, ..TYPED };
    rejects(Yaml, yaml, untyped, r#""a", "b", "c", "d": no, off"#);
}

#[test]
fn only_a_key_with_a_revision_is_a_record() {
    assert!(mmapd_formats::is_nested_json(br#"{"mod_revision":2,"debug":false}"#));
    assert!(!mmapd_formats::is_nested_json(br#"{"key":"a","value":"1","mod_revision":2}"#));
}
