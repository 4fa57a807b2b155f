//! Reading and writing configuration files.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use api::exported::{Refusal, read_exported};
use mmapd_formats::Format::{Csv, Env, Json, Properties, Toml, Yaml};
use mmapd_formats::{
    DEPTH_MAX, FILE_MAX, Format, Invalid, Options, Setting, Unwritable, Writable, Written,
    format_unless_export, is_ambiguous,
};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

type Keys = BTreeMap<Vec<u8>, Vec<u8>>;

fn read(format: Format, bytes: &[u8]) -> Result<Vec<Setting>, Invalid> {
    mmapd_formats::read(format, bytes, Options::default()).map(|parsed| parsed.settings)
}

/// Writes keys that have the type of text.
fn write(format: Writable, keys: &Keys) -> Result<String, Unwritable> {
    write_as(format, keys, "text/plain").map(|it| it.text)
}

fn write_as(format: Writable, keys: &Keys, content_type: &str) -> Result<Written, Unwritable> {
    mmapd_formats::write(format, keys.iter().map(|(key, value)| (&**key, &**value, content_type)))
}

fn read_unless_export(
    named: Option<Format>,
    bytes: &[u8],
) -> Option<Result<Vec<Setting>, Invalid>> {
    Some(read(format_unless_export(named, bytes)?, bytes))
}

fn keys_of(settings: Vec<Setting>) -> Keys {
    settings.into_iter().map(|it| (it.key.into(), it.value.into())).collect()
}

fn keys(pairs: &[(&str, &str)]) -> Keys {
    pairs.iter().map(|(key, value)| (key.as_bytes().into(), value.as_bytes().into())).collect()
}

/// Also checks the file with a byte-order mark and other line endings.
#[track_caller]
fn reads(format: Format, text: &str, expected: &[(&str, &str)]) {
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    for form in [text, &windows, &text.replace('\n', "\r"), &format!("\n{text}\n\n")] {
        let settings = read(format, form.as_bytes()).expect(form);
        let pairs: Vec<_> = settings.iter().map(|it| (&*it.key, &*it.value)).collect();
        assert_eq!(pairs, expected, "{form:?}");
    }
}

#[track_caller]
fn rejects(format: Format, text: impl AsRef<[u8]>, cause: &str) {
    let why = read(format, text.as_ref()).expect_err(cause).to_string();
    assert!(why.contains(cause) && !why.contains("secret"), "{why}");
}

#[test]
fn values_keep_their_spelling() {
    let values = ["007", "1.10", "NO", "2026-12-31", "18446744073709551615", "$HOME", "1e3", "~"];
    for value in values {
        reads(Yaml, &format!("a: {value}\n"), &[("a", value)]);
        reads(Env, &format!("a={value}\n"), &[("a", value)]);
        reads(Properties, &format!("a={value}\n"), &[("a", value)]);
        reads(Csv, &format!("key,value\na,{value}\n"), &[("a", value)]);
    }
    for value in ["1.10", "-0", "1E400", "123456789012345678901234567890", "true", "null", "{}"] {
        reads(Json, &format!("{{\"a\": {{\"b\": {value} }}}}"), &[("a/b", value)]);
    }
    let dates = ["2026-12-31", "2026-12-31 07:32:00.500z"];
    for value in ["1.10", "+1_000", "0xFF", "9223372036854775807", "inf", "{}"].iter().chain(&dates)
    {
        reads(Toml, &format!("[a]\nb = {value} # note\n[empty]\n"), &[("a/b", value)]);
    }
}

#[test]
fn an_unquoted_value_is_json_if_its_text_reads_back() {
    let is_json = |format, text: String| read(format, text.as_bytes()).expect(&text)[0].is_json;
    let kept = ["false", "true", "0", "-12", "0.25", "1e-7"].map(|it| (it, true));
    let changed = ["1.10", "1.0", "1e3", "-0", "9007199254740993"].map(|it| (it, false));
    for (value, expected) in kept.into_iter().chain(changed) {
        assert_eq!(is_json(Json, format!("{{\"a\": {value}}}")), expected, "{value}");
        assert_eq!(is_json(Yaml, format!("a: {value}")), expected, "{value}");
        assert_eq!(is_json(Toml, format!("a = {value}")), expected, "{value}");
        assert!(!is_json(Yaml, format!("a: '{value}'")));
        assert!(!is_json(Env, format!("a={value}")) && !is_json(Properties, format!("a={value}")));
        assert!(!is_json(Csv, format!("key,value\na,{value}")));
    }
    assert!(is_json(Yaml, "a: null".into()) && !is_json(Yaml, "a: ~".into()));
    let yaml = "a: False\nb: [TRUE]\nc: 'False'\nd: no\ne: No\nf: [off]\ng: Off\nno: 'no'\ni: on";
    rejects(Yaml, yaml, r#""a", "b", "d", "e", "f", "g": no, off, False and True"#);
    reads(Env, "a=no", &[("a", "no")]);
    rejects(Yaml, "a: True\n", "`mmapctl import`");
}

#[test]
fn json_is_written_as_such_unless_it_would_load_back_differently() {
    let stored = keys(&[
        ("a", "false"),
        ("b", "1e3"),
        ("c", "[1,null]"),
        ("d", "[1, 2]"),
        ("e", r#"{"f":1}"#),
        ("g", r#""h""#),
        ("i", "invalid"),
    ]);
    let written = write_as(Writable::Yaml, &stored, "application/json").expect("text fits");
    assert!(written.text.starts_with("a: false\nb: \"1e3\"\nc:\n  - 1\n  - null\nd: \"[1, 2]\"\n"));
    assert_eq!(written.quoted, ["b", "d", "e", "g"]);
    // Nested, the first would be an export. The second resembles one in any form.
    let json = |pairs| write_as(Writable::Json, &keys(pairs), "").expect("text fits");
    assert!(json(&[("a/ttl", "5"), ("a/value", "false")]).text.contains(r#""a/value": false"#));
    assert_eq!(json(&[("key", "a"), ("value", "false")]).quoted, ["value"]);
}

#[test]
fn a_list_is_one_json_value() {
    let list = [("a", r#"[1.10,"2",true,{"b":[]}]"#)];
    reads(Json, "{\"a\": [1.10,\n \"2\", true, {\"b\": []}]}", &list);
    reads(Yaml, "a:\n- 1.10\n- '2'\n- true\n- b: []\n", &list);
    reads(Toml, "a = [1.10, '2', true, {b = []}]\n", &list);
    reads(Yaml, "a: [007, NO, ~, !!str 1, 1 2]", &[("a", r#"["007","NO",null,"1","1 2"]"#)]);
    reads(Toml, "[[a]]\nb = 0x1\n[[a]]\n", &[("a", r#"[{"b":"0x1"},{}]"#)]);
}

#[test]
fn numbers_that_json_lacks_are_named() {
    for number in ["NaN", "Infinity", "-Infinity"] {
        rejects(Json, format!("{{\n\"a\": [1, {number}]}}"), "JSON has no NaN or Infinity");
    }
}

#[test]
fn yaml_has_merges_and_blocks_but_one_document_and_no_custom_tags() {
    let text = "---\nx: &x {a: 1, b: 2}\ny:\n  <<: [*x, {a: 3, c: 4}]\n  b: |\n    5\n  d:\n---\n";
    let x = [("x/a", "1"), ("x/b", "2")];
    let y = [("y/b", "5\n"), ("y/d", ""), ("y/a", "1"), ("y/c", "4")];
    reads(Yaml, text, &[&x[..], &y].concat());
    rejects(Yaml, "a: 1\n---\nb: 2\n", "2 documents");
    rejects(Yaml, "a: !secret\n", "tags such as");
    rejects(Yaml, "a: !!binary AA==\n", "tags such as");
    rejects(Yaml, "a: {{ secret }}\n", "quote values");
    rejects(Yaml, "a:\n\tb: secret\n", "tab");
    rejects(Yaml, "- a\n", "the top level must be a map");
    rejects(Yaml, "a: &a [*a]\n", "contains it");
    rejects(Yaml, "a: 1\0\nb: 2\n", "line 1: a NUL byte");
}

#[test]
fn env_files_have_quotes_comments_and_export() {
    for (line, value) in [
        ("# it's\nexport A = b c  # note", "b c"),
        ("A=b#c=d", "b#c=d"),
        ("A=#fff", "#fff"),
        ("A= # note", ""),
        (r"A=C:\new\", r"C:\new\"),
        ("A=it's", "it's"),
        (r"A='\n # $B' # note", r"\n # $B"),
        (r"A='it'\''s'", "it's"),
        (r#"A="\n\"\$B ${C} \d""#, "\n\"$B ${C} \\d"),
        ("A=\"b\n# c\nD=e\"", "b\n# c\nD=e"),
    ] {
        reads(Env, &format!("{line}\nZ=1"), &[("A", value), ("Z", "1")]);
    }
    rejects(Env, "A=1\nsecret\nB=2", "line 2: expected NAME=value");
    rejects(Env, "A='secret\nB=2", "line 1: the quote ' is not closed");
    rejects(Env, "A=\"secret\nB=\"secret\"", "line 1: text follows the closing quote");
}

#[test]
fn properties_follow_javas_rules() {
    let text =
        "! no \\\n a.b : c \nd e=f\ng\\ h\\:=i,\\\n   #j\nk=\\ud83d\\ude00\\t\\\\\nl\nm==\u{e9}";
    let expected = [
        ("a.b", "c "),
        ("d", "e=f"),
        ("g h:", "i,#j"),
        ("k", "\u{1f600}\t\\"),
        ("l", ""),
        ("m", "=\u{e9}"),
    ];
    reads(Properties, text, &expected);
    rejects(Properties, "a=C:\\users\\secret", "line 1: a \\u escape");
    rejects(Properties, "[db]\nhost=a", "INI");
    rejects(Env, b"a=1\nb=caf\xe9", "line 2 is not in UTF-8");
}

#[test]
fn csv_is_read_as_spreadsheets_save_it() {
    for text in [
        "key,value\na,\"1,5\"\nb,\"x\n\"\"y\"\"\"",
        "sep=;\nSettings \"prod;;\n;;\nKey;Value;\na;1,5;\n;;\nb;\"x\n\"\"y\"\"\" \n",
        "\tVALUE\tnote\t\"key\"\n0\t1,5\tc\t a \n1\t\"x\n\"\"y\"\"\"\t\tb\n",
        "key ; value\na ; 1,5\nb ;\"x\n\"\"y\"\"\"\n",
    ] {
        reads(Csv, text, &[("a", "1,5"), ("b", "x\n\"y\"")]);
    }
    reads(Csv, "key,value\na, 1 \nb,", &[("a", " 1 "), ("b", "")]);
    rejects(Csv, "a,secret\n", "add the line key,value");
    rejects(Csv, "key,value\n\na,secret,5\n", "line 3: the row has more columns");
    rejects(Csv, "key,value\na,1\nsecret\n", "line 3: the row has fewer columns");
    rejects(Csv, "key,value\na,\"secret\nb,2\n", "line 2: a quote is not closed");
    rejects(Csv, "key,value\n,secret\n", "the key is empty");
    rejects(Csv, "key,value\na,1\nkey,value\n", "the header is repeated");
}

#[test]
fn malformed_files_are_rejected_with_the_cause() {
    rejects(Json, "{/* a\nb */\n\"a\": secret}", "line 3 column 6");
    rejects(Json, "{\"a\": /1}", "line 1 column 7");
    rejects(Json, "{\"a\": {\"b\": 1}", "truncated");
    rejects(Json, "\n", "is empty");
    rejects(Json, "```json\n{}\n```", "Markdown fence");
    rejects(Yaml, "a:\u{a0}1\nb: 2", "no-break space on line 1");
    rejects(Json, "{\n\"a\": \"\\ud800\"}", "line 2: a \\u escape");
    rejects(Toml, "a = 1\nb = secret\n", "line 2: ");
    for format in [Json, Yaml, Toml, Env, Properties, Csv] {
        rejects(format, b"a\0=\0", "UTF-16");
    }
}

#[test]
fn a_no_break_space_is_rejected_only_around_unquoted_yaml() {
    for (yaml, line) in [
        ("db:\n_  host: secret\n", 2),
        ("a: 'x_'\nc: false_\n", 2),
        ("a_: 1\n", 1),
        ("a: [1, _2]\n", 1),
        ("a: x\n  y_\n\nb: 1\n", 2),
    ] {
        for (space, name) in [("\u{a0}", "U+00A0"), ("\u{202f}", "U+202F")] {
            let cause = format!(
                "line {line}: a name or value begins or ends with a no-break space ({name})"
            );
            rejects(Yaml, yaml.replace('_', space), &cause);
        }
    }
    let yaml = "a: 5_km # _\n'_b': \"_\"\nc: |\n  _\n".replace('_', "\u{a0}");
    reads(Yaml, &yaml, &[("a", "5\u{a0}km"), ("\u{a0}b", "\u{a0}"), ("c", "\u{a0}\n")]);
    let why = read(Json, "{\"a\":\u{a0}1}".as_bytes()).expect_err("a space").to_string();
    assert!(why.ends_with("column 6; replace the no-break space (U+00A0) there with a space"));
}

#[test]
fn two_settings_with_one_key_are_both_named() {
    let both = r#""a"."b" on line 2 and "a/b" on line 3 would both become the key "a/b""#;
    rejects(Json, "{\"a\":\n{\"b\": 1},\n\"a/b\": 2}", both);
    rejects(Yaml, "a:\n  b: 1\na/b: 2\n", both);
    rejects(Toml, "\na.b = 1\n'a/b' = 2\n", both);
    let twice = "\"a\" is set twice, on line 2 and on line 3";
    rejects(Json, "{\n\"a\": 1,\n\"a\": 1}", twice);
    rejects(Yaml, "\na: {b: 1}\n'a': {c: 1}\n", twice);
    rejects(Env, "\na=1\nexport a=2\n", twice);
    rejects(Properties, "\na=1\n\\u0061=2\n", twice);
    rejects(Csv, "key,value\na,1\na,2\n", twice);
    rejects(Toml, "[[b]]\na = 1\n'a' = 2\n[c]\na = 3\n", twice);
    rejects(Toml, "\n[a]\n[a]\n", twice);
}

#[test]
fn size_nesting_and_aliases_are_limited() {
    let nested = |format, levels: usize| match format {
        Toml => format!("{}a = 1", "a.".repeat(levels - 1)),
        Json | Yaml | Env | Properties | Csv => {
            "{\"a\": ".repeat(levels) + "1" + &"}".repeat(levels)
        }
    };
    for format in [Json, Yaml, Toml] {
        assert!(read(format, nested(format, DEPTH_MAX).as_bytes()).is_ok());
        rejects(format, nested(format, DEPTH_MAX + 1), "more than 32 levels");
        rejects(format, nested(format, 100_000), "more than 32 levels");
        rejects(format, vec![b' '; FILE_MAX + 1], "at most 16 MiB");
    }
    let chain = |levels: usize, copies| -> String {
        let line =
            |nth| format!("a{nth}: &a{nth} [{}]\n", format!("*a{},", nth - 1).repeat(copies));
        "a0: &a0 x\n".to_owned() + &(1..levels).map(line).collect::<String>()
    };
    assert!(read(Yaml, chain(DEPTH_MAX, 1).as_bytes()).is_ok());
    rejects(Yaml, chain(DEPTH_MAX + 1, 1), "more than 32 levels");
    rejects(Yaml, chain(20, 10), "the aliases expand to more than 16 MiB");
    let members: Vec<_> = (0..100).map(|nth| format!("\"{nth}\":1")).collect();
    let long_name = format!("{{\"{}\":{{{}}}}}", "a".repeat(1 << 20), members.join(","));
    rejects(Json, long_name, "exceed 64 MiB");
    let large = BTreeMap::from([(b"a".to_vec(), vec![b'a'; FILE_MAX])]);
    assert_eq!(write(Writable::Env, &large), Err(Unwritable::TooLarge));
}

#[test]
fn a_file_name_implies_a_format() {
    for (name, format) in [
        ("conf/.env", Some(Env)),
        (".env.production", Some(Env)),
        (".env.yml", Some(Yaml)),
        ("APP.CSV", Some(Csv)),
        ("env", None),
        ("app.txt", None),
    ] {
        assert_eq!(Format::of_path(Path::new(name)), format, "{name}");
    }
}

/// Reads JSON as `load` does without `--format`.
fn detected(text: &str) -> Option<Keys> {
    let mut keys = Keys::new();
    let export = read_exported(text.as_bytes(), None, &mut |it| {
        keys.insert(it.key, it.value);
        Ok::<(), Refusal<()>>(())
    });
    if export.is_ok() && !keys.is_empty() {
        return Some(keys);
    }
    read_unless_export(None, text.as_bytes())?.ok().map(keys_of)
}

#[test]
fn a_corrupt_export_is_not_read_as_settings() {
    for text in [
        r#"{"header":{"cluster_id":1},"kvs":[{"key":"!"}]}"#,
        r#"{"header":{"cluster_id":1}}"#,
        r#"{"kvs":[{"key":"!"}],"count":1}"#,
        r#"{"a":"1","b":{"base64":"!"}}"#,
        r#"{"a":{"value":"1","ttl":"soon"}}"#,
        "{\n\"a\":{\"valu\":\"1\",\"ttl\":\"1s\"}\n}\n",
        r#"{"key":"a","mod_revision":2,"size":1,"version":1}"#,
        r#"{"key":"a","value":1}"#,
        r#"{"type":"state","keys":2}"#,
        "{\"key\":\"a\",\"value\":\"1\"}\n{\"key\":",
        r#"[{"key":"a"}]"#,
    ] {
        assert_eq!(detected(text), None, "{text}");
        assert_eq!(read_unless_export(Some(Yaml), text.as_bytes()), None, "{text}");
    }
    assert!(matches!(read_unless_export(Some(Properties), br#"{"a":"1","#), Some(Err(_))));
}

#[test]
fn settings_may_have_the_names_of_an_exports_fields() {
    for text in [
        r#"{"count":3}"#,
        r#"{"more":true,"a":"1"}"#,
        r#"{"key":"abc","port":1}"#,
        r#"{"header":{"color":"red"}}"#,
        r#"{"cache":{"ttl":"30s"},"timeout":{"value":5,"unit":"s"}}"#,
        "{\n\"workers\": 4\n}",
    ] {
        let nested = keys_of(read(Json, text.as_bytes()).expect(text));
        assert_eq!(detected(text), Some(nested), "{text}");
    }
    assert!(is_ambiguous(br#"{"a":{"value":"1"}}"#));
    assert!(!is_ambiguous(br#"{"a":{"value":"1","ttl":"1s"}}"#) && !is_ambiguous(br#"{"a":"1"}"#));
}

#[test]
fn keys_are_written_as_nested_maps() {
    let keys = keys(&[("a", "no"), ("a/b", "007"), ("db/host", "db1"), ("db/tls/on", "x\n")]);
    let yaml = "a: \"no\"\na/b: \"007\"\ndb:\n  host: db1\n  tls:\n    \"on\": \"x\\n\"\n";
    assert_eq!(write(Writable::Yaml, &keys).as_deref(), Ok(yaml));
    let json =
        serde_json::json!({"a": "no", "a/b": "007", "db": {"host": "db1", "tls": {"on": "x\n"}}});
    assert_eq!(write(Writable::Json, &keys), Ok(format!("{json:#}\n")));
}

#[test]
fn a_key_that_a_format_cannot_hold_is_named() {
    for (format, key, value) in [
        (Writable::Json, &b"a"[..], &b"\xff"[..]),
        (Writable::Yaml, b"\xff", b"1"),
        (Writable::Env, b"a/b", b"1"),
        (Writable::Env, b"1a", b"1"),
        (Writable::Env, b"", b"1"),
        (Writable::Env, b"a", b"\r"),
        (Writable::Env, b"PROMPT_COMMAND", b"date"),
        (Writable::Env, b"OPTIND", b"a"),
    ] {
        let keys = Keys::from([(b"OK".into(), b"1".into()), (key.into(), value.into())]);
        let written = write(format, &keys);
        assert!(
            matches!(&written, Err(Unwritable::Key { key: it, .. }) if it == key),
            "{written:?}"
        );
    }
}

/// Sources `file` in an empty directory, and returns the output of `script`. The directory must stay
/// empty, since the commands in the tests' values would create a file.
fn source(shell: &str, file: &str, script: &str) -> Vec<u8> {
    let dir = tempfile::tempdir().expect("a directory");
    std::fs::write(dir.path().join("keys.env"), file).expect("a file");
    let mut command = Command::new(shell);
    command.args(["-c", &format!(". ./keys.env; {script}")]).current_dir(&dir);
    let output = command.output().expect("a shell");
    assert_eq!(dir.path().read_dir().expect("a directory").count(), 1, "{shell} ran {file}");
    output.stdout
}

#[test]
fn no_variable_of_bash_runs_its_value() {
    let names = String::from_utf8(source("bash", "", "compgen -v")).expect("text");
    assert!(names.contains("OPTIND"), "{names}");
    for name in names.lines() {
        if let Ok(file) = write(Writable::Env, &keys(&[(name, "a[$(>ran)]")])) {
            source("bash", &file, ":");
        }
    }
}

/// Text made of the syntax of all formats, and of any other characters.
fn text() -> impl Strategy<Value = String> {
    let words = "' \" \\ $ ` ! # : , ; = - ? & * ~ { [ << \n \t \r \0 \u{85} \u{2028} \u{feff} no \
                 null 007 1.10 --- $(>ran) `>ran` key state";
    let words: Vec<_> = words.split(' ').chain([" "]).map(String::from).collect();
    let piece =
        prop_oneof![4 => prop::sample::select(words), 1 => any::<char>().prop_map(String::from)];
    prop::collection::vec(piece, 0..5).prop_map(|pieces| pieces.concat())
}

/// Keys that are each other's folders, are deep or long, or have the names of an export's fields.
fn any_keys() -> impl Strategy<Value = Keys> {
    let name = prop_oneof![
        12 => "a|b|a-|key|key_b64|value|base64|ttl|type|header|cluster_id|kvs|count|end",
        4 => text(),
        1 => Just("a/".repeat(DEPTH_MAX)),
        1 => Just("\u{e9}".repeat(1100)),
    ];
    let key = prop::collection::vec(name, 1..4).prop_map(|names| names.join("/").into_bytes());
    prop::collection::btree_map(key, text().prop_map(String::into_bytes), 1..5)
}

/// The same keys with values that are mostly JSON.
fn any_json_keys() -> impl Strategy<Value = Keys> {
    let values =
        r#"false null 0 1.10 1e-7 1E3 [] {} [1e3,~] [1e3,{"<<":[]},"no"] {"value":"a"} "a" a key"#;
    let values: Vec<_> = values.split(' ').chain([" 1", "[1, 2]"]).map(Vec::from).collect();
    (any_keys(), prop::collection::vec(prop::sample::select(values), 4))
        .prop_map(|(keys, values)| keys.into_keys().zip(values).collect())
}

fn config(cases: u32) -> ProptestConfig {
    let rng_seed = RngSeed::Fixed(1);
    ProptestConfig { cases, rng_seed, failure_persistence: None, ..ProptestConfig::default() }
}

proptest! {
    #![proptest_config(config(3000))]

    #[test]
    fn json_and_yaml_load_back_to_the_same_keys(keys in any_keys()) {
        let json = write(Writable::Json, &keys).expect("text fits");
        prop_assert_eq!(&keys_of(read(Json, json.as_bytes()).expect(&json)), &keys, "{}", json);
        prop_assert_eq!(&detected(&json).expect(&json), &keys, "{}", json);
        let yaml = write(Writable::Yaml, &keys).expect("text fits");
        let settings = read_unless_export(Some(Yaml), yaml.as_bytes()).expect(&yaml);
        prop_assert_eq!(&keys_of(settings.expect(&yaml)), &keys, "{}", yaml);
    }

    #[test]
    fn json_values_load_back_to_the_same_bytes_and_types(keys in any_json_keys()) {
        for (to, from) in [(Writable::Json, Json), (Writable::Yaml, Yaml)] {
            let Written { text, quoted } = write_as(to, &keys, "application/json").expect("text fits");
            let settings = read(from, text.as_bytes()).expect(&text);
            for it in &settings {
                let is_json = serde_json::from_str::<serde_json::Value>(&it.value).is_ok();
                prop_assert_eq!(it.is_json, is_json && !quoted.contains(&it.key), "{}", text);
            }
            prop_assert_eq!(&keys_of(settings), &keys, "{}", text);
            if from == Json {
                prop_assert_eq!(&detected(&text).expect(&text), &keys, "{}", text);
            }
        }
    }

    #[test]
    fn escaped_values_of_toml_properties_and_csv_are_read_back(value in text()) {
        let expected = keys(&[("a", &value)]);
        let escape = |it: char| format!("\\U{:08x}", u32::from(it));
        let toml = format!("a = \"{}\"", value.chars().map(escape).collect::<String>());
        let units: String = value.encode_utf16().map(|it| format!("\\u{it:04x}")).collect();
        let mut files = vec![(Toml, toml), (Properties, format!("a={units}"))];
        if !value.contains(['\0', '\r', '\u{feff}']) {
            files.push((Csv, format!("key;value\na;\"{}\"\n", value.replace('"', "\"\""))));
        }
        for (format, file) in files {
            prop_assert_eq!(&keys_of(read(format, file.as_bytes()).expect(&file)), &expected);
        }
    }

    #[test]
    fn no_text_makes_a_reader_panic(pieces in prop::collection::vec(text(), 0..6)) {
        for format in [Json, Yaml, Toml, Env, Properties, Csv] {
            let header = if format == Csv { "key,value\n" } else { "" };
            if let Ok(settings) = read(format, (header.to_owned() + &pieces.join("a")).as_bytes()) {
                prop_assert_eq!(settings.len(), keys_of(settings.clone()).len());
            }
        }
    }
}

proptest! {
    #![proptest_config(config(100))]

    #[test]
    fn env_loads_back_and_shells_read_the_same_values(values in prop::collection::vec(text(), 20)) {
        let mut keys = Keys::new();
        for (nth, value) in values.iter().enumerate() {
            let key = Keys::from([(format!("V{nth}").into(), value.clone().into())]);
            match write(Writable::Env, &key) {
                Ok(_) => keys.extend(key),
                Err(_) => prop_assert!(value.contains(['\0', '\r', '\u{feff}']), "{:?}", value),
            }
        }
        let file = write(Writable::Env, &keys).expect("each key fits");
        prop_assert_eq!(&keys_of(read(Env, file.as_bytes()).expect(&file)), &keys);
        let print = |name: &Vec<u8>| format!("printf '%s\\0' \"${}\";", name.escape_ascii());
        let expected: Vec<u8> = keys.values().flat_map(|it| [&it[..], b"\0"].concat()).collect();
        for shell in ["sh", "bash"] {
            let printed = source(shell, &file, &keys.keys().map(print).collect::<String>());
            prop_assert_eq!(&printed, &expected, "{}: {}", shell, file);
        }
    }
}
