//! The files in `exported/` were written by etcd 3.4 and Consul 1.7.

use std::convert::Infallible;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use proptest::prelude::*;
use serde_json::{Value, json};

use mmapd_api::exported::{Cause, Exported, ReadError, Refusal, Summary, read_exported};

const ETCDCTL: &[u8] = include_bytes!("exported/etcdctl.json");
const GATEWAY: &[u8] = include_bytes!("exported/etcd-gateway.json");
const KEYS_ONLY: &[u8] = include_bytes!("exported/etcdctl-keys-only.json");
const LIMITED: &[u8] = include_bytes!("exported/etcdctl-limit.json");
const CONSUL: &[u8] = include_bytes!("exported/consul.json");
const CONSUL_API: &[u8] = include_bytes!("exported/consul-api.json");

/// A map as `mmapd export` writes it.
const MAP: &[u8] = br#"{
"app/bytes":{"base64":"YQD/"},
"header":{"value":"x","ttl":"30s"},
"key":"1",
"kvs":"2"
}
"#;
const DUMP: &[u8] = br#"{"type":"state","applied_index":3,"revision":3,"keys":2}
{"type":"key","key":"a","value":"1","encoding":"utf-8","content_type":"x/y","lease":7,"ttl":"5s"}
{"type":"key","key_b64":"/w==","value":"YQD/","encoding":"base64","content_type":"","lease":null}
{"type":"end","entries":0,"keys":2,"damaged":0,"complete":true}
"#;
const LISTING: &[u8] =
    br#"{"content_type":"","create_revision":2,"key":"a","value":"1","version":1}
{"content_type":"","create_revision":3,"key":"b","lease":7,"value":"2","version":1}
"#;

type Read = Result<(Vec<Exported>, Summary), String>;

fn read(bytes: &[u8]) -> Read {
    let mut keys = Vec::new();
    let summary = read_exported::<Infallible>(bytes, None, &mut |key| {
        keys.push(key);
        Ok(())
    });
    match summary {
        Ok(summary) => {
            assert_eq!(summary.keys, keys.len() as u64);
            Ok((keys, summary))
        }
        Err(ReadError::Input(error)) => Err(error.to_string()),
        Err(ReadError::Content { why, .. }) => Err(why),
        Err(ReadError::Failed(never)) => match never {},
    }
}

fn pairs(keys: &[Exported]) -> Vec<(&[u8], &[u8], bool)> {
    keys.iter().map(|it| (&it.key[..], &it.value[..], it.leased)).collect()
}

#[test]
fn what_etcd_wrote_is_read() {
    let city = "Z\u{fc}rich \"1\"\n".as_bytes();
    let want = [
        (&b"app/bytes"[..], &b"a\0\xff"[..], false),
        (b"app/city", city, false),
        (b"app/empty", b"", false),
        (b"app/\xff", b"x", false),
        (b"services/web/1", b"10.0.0.7:80", true),
    ];
    for file in [ETCDCTL, GATEWAY] {
        let (keys, summary) = read(file).expect("it is whole");
        assert_eq!(pairs(&keys), want);
        assert_eq!((keys[0].content_type.as_str(), summary.missing), ("", None));
        assert_eq!(keys[1].content_type, "text/plain; charset=utf-8");
    }
    for (file, why) in [(KEYS_ONLY, "--keys-only"), (LIMITED, "has 2 of 5")] {
        let missing = read(file).expect("it is read").1.missing.expect("something is missing");
        assert!(missing.contains(why), "{missing}");
    }
}

#[test]
fn what_consul_wrote_is_read() {
    let city = "Z\u{fc}rich \"1\"\n".as_bytes();
    let want = [
        (&b"app/"[..], &b""[..], false),
        (b"app/bytes", b"a\0\xff", false),
        (b"app/city", city, false),
        (b"app/empty", b"", false),
        (b"app/flags", b"x", false),
        (b"services/web/leader", b"10.0.0.7:80", true),
    ];
    let (keys, summary) = read(CONSUL).expect("it is whole");
    assert_eq!((pairs(&keys), summary.flagged), (want[..5].to_vec(), 1));
    let (keys, summary) = read(CONSUL_API).expect("it is whole");
    assert_eq!((pairs(&keys), summary.flagged), (want.to_vec(), 1));
}

#[test]
fn what_mmapd_wrote_is_read() {
    let (keys, _) = read(MAP).expect("it is whole");
    let want: [(&[u8], &[u8], bool); 4] = [
        (b"app/bytes", b"a\0\xff", false),
        (b"header", b"x", false),
        (b"key", b"1", false),
        (b"kvs", b"2", false),
    ];
    assert_eq!(pairs(&keys), want);
    assert_eq!(keys[1].ttl.map(|ttl| ttl.as_secs()), Some(30));
    let (keys, summary) = read(DUMP).expect("it is whole");
    assert_eq!(pairs(&keys), [(&b"a"[..], &b"1"[..], false), (b"\xff", b"a\0\xff", false)]);
    assert_eq!((keys[0].ttl.map(|ttl| ttl.as_secs()), summary.missing), (Some(5), None));
    assert_eq!(keys[0].content_type, "x/y");
    let (keys, _) = read(LISTING).expect("it is whole");
    assert_eq!(pairs(&keys), [(&b"a"[..], &b"1"[..], false), (b"b", b"2", true)]);
}

/// The records as `jq -s .` writes them.
fn slurped(lines: &[u8]) -> Vec<u8> {
    let records = serde_json::Deserializer::from_slice(lines).into_iter::<Value>();
    let records: Vec<Value> = records.map(|record| record.expect("JSON")).collect();
    serde_json::to_vec_pretty(&records).expect("JSON")
}

#[test]
fn an_array_of_records_is_read_like_its_lines() {
    let last_line = DUMP.trim_ascii_end().iter().rposition(|byte| *byte == b'\n').expect("lines");
    for lines in [DUMP, &DUMP[..last_line], LISTING] {
        assert_eq!(read(&slurped(lines)), Ok(read(lines).expect("it is read")));
    }
}

#[test]
fn an_array_is_read_while_it_arrives() {
    let record = br#"{"key":"a","value":"1"},"#;
    let array = [&b"["[..], &record.repeat(1 << 20)].concat();
    let mut rest = &array[..];
    let mut keys = 0;
    let stopped = read_exported(&mut rest, None, &mut |_| {
        keys += 1;
        if keys < 10_000 { Ok(()) } else { Err(Refusal::Failed(())) }
    });
    assert!(matches!(stopped, Err(ReadError::Failed(()))), "{stopped:?}");
    assert!(array.len() - rest.len() < 1 << 20, "{} bytes remain", rest.len());
}

/// Half a file must not pass for a whole one.
#[test]
fn a_file_that_is_cut_off_is_noticed_at_every_byte() {
    for file in [ETCDCTL, GATEWAY, CONSUL, CONSUL_API, MAP, DUMP, &slurped(LISTING)] {
        for end in 1..file.trim_ascii_end().len() {
            let read = read(&file[..end]);
            let is_noticed = match &read {
                Ok((keys, summary)) => keys.is_empty() || summary.missing.is_some(),
                Err(_) => true,
            };
            assert!(is_noticed, "{}: {read:?}", String::from_utf8_lossy(&file[..end]));
        }
    }
}

#[test]
fn other_files_are_named() {
    let bolt = [&[0; 16][..], &[0xed, 0xda, 0x0c, 0xed], &[0; 4096]].concat();
    let utf16: Vec<u8> = ETCDCTL.iter().flat_map(|it| [*it, 0]).collect();
    for (file, why) in [
        (&b"\x1f\x8b\x08\0"[..], "compressed"),
        (&bolt, "an etcd snapshot"),
        (b"MMBK\x01", "mmapctl restore"),
        (&utf16, "UTF-16"),
        (b"app/name\nblue\n", "expected a JSON object or array"),
        (b"\"ClusterID\" : 1\n", "-w json"),
        (b"{\"name\":\"x\",\n\"files\":[]}", "line 2"),
        (b"{\"a\":7}", "integer `7`"),
        (b"{\"a\":NaN}", "no NaN"),
        (b"{\"a\":\"\xc2\xa0\",\"b\":NaN,\xc2\xa0}", "no NaN"),
        (b"{\"a\":\xc2\xab}", "double quotes"),
        (b"\xc2\xa0{}", "begins with a no-break space"),
        (b"{\"a\":\xc2\xa0\"b\"}", "column 6; replace the no-break space"),
        (b"{\n\xc2\xa0\xc2\xa0\"a\":\"b\"}", "line 2 column 1; replace the no-break space"),
        (b"[{\"key\"\xc2\xa0:\"a\"}]", "replace the no-break space"),
        (b"{\"key\":\"a\",\"value\":\"1\"}\n{\"key\":\xc2\xa0}", "replace the no-break space"),
        (b"{\"key\":\"a\",\"value\":\"1\"}\n{\n\xc2\xa0}", "replace the no-break space"),
        (b"{\"key\":\"a\",\"value\":\"1\"}\n{\"key\":\"b\",\"value\":NaN}", "no NaN"),
        (b"{\"key\":\"a\",\"value\":\"1\"}\n{\"key\":\"b", "truncated"),
        (b"{\"key\":\"a\",\"flags\":0,\"value\":\"YQ==\"}", "jq -s"),
        (
            b"{\n \"key\":\"a\",\n \"value\":\"1\"\n}\n{\n \"key\":\"b\"\n}",
            "line 5: the value is missing",
        ),
        (b"[7]", "line 1"),
        (b"[{\"key\":\"YQ==\",\"create_revision\":1}]", "etcd's keys"),
        (
            b"{\"key\":\"YQ==\",\"mod_revision\":1,\"value\":\"YQ==\"}",
            "line 1: these are etcd's keys",
        ),
        (b"[{\"key\":\"a\",\"value\":\"1\",\"type\":\"string\"}]", "its type is \"string\""),
        (b"[{\"key\":\"a\",\"flags\":0},{\"key\":\"b\",\"value\":\"YQ==\"}]", "mixes Consul"),
        (b"[{\"key\":\"a\",\"value\":\"\"},\n{\"key\":\"b\"}]", "value is missing at line 2"),
        (b"[{\"key\":\"a\",\"flags\":0,\"value\":\"*\"}]", "invalid base64"),
        (b"{\"header\":{\"cluster_id\":1},\"kvs\":[{\"key\":\"*\"}]}", "invalid base64"),
        (b"{\"header\":{\"cluster_id\":1},\"a\":\"b\"}", "mixes etcdctl's format"),
        (b"{\"type\":\"key\",\"key\":\"a\"}", "line 1: the value is missing"),
        (b"{\"a\":\"b\"} {\"c\":\"d\"}", "trailing"),
    ] {
        let error = read(file).expect_err("it has no keys");
        assert!(error.contains(why), "{why}: {error}");
    }
}

#[test]
fn a_refusal_gets_its_place_and_other_failures_go_through() {
    for file in [ETCDCTL, CONSUL, MAP, DUMP, &slurped(DUMP)] {
        let unfit =
            read_exported::<&str>(file, None, &mut |_| Err(Refusal::Unfit("too long".into())));
        let Err(ReadError::Content { why, .. }) = unfit else { panic!("{unfit:?}") };
        assert!(why.contains("too long") && why.contains("line "), "{why}");
        let failed = read_exported(file, None, &mut |_| Err(Refusal::Failed("no disk")));
        assert!(matches!(failed, Err(ReadError::Failed("no disk"))), "{failed:?}");
    }
}

#[test]
fn invalid_content_has_a_cause() {
    for (file, expected) in [
        ("debug: false", Cause::NotJson),
        (r#"{"a": false}"#, Cause::NotString),
        (r#"{"a": 1}"#, Cause::NotString),
        (r#"{"a": -1}"#, Cause::NotString),
        (r#"{"a": 1.5}"#, Cause::NotString),
        (r#"{"a": null}"#, Cause::NotString),
        (r#"{"a": []}"#, Cause::NotString),
        (r#"{"a": {}}"#, Cause::NotString),
        (r#"{"a": {"host": "b"}}"#, Cause::NotString),
        (r#"{"a": {"base64": 1, "host": "b"}}"#, Cause::Other),
        (r#"{"a": {"value": "b", "ttl": 30}, "c": "#, Cause::Other),
    ] {
        let read = read_exported::<Infallible>(file.as_bytes(), None, &mut |_| Ok(()));
        let Err(ReadError::Content { cause, .. }) = read else { panic!("{file}: {read:?}") };
        assert_eq!(cause, expected, "{file}");
    }
}

/// The same keys in all formats.
fn written(keys: &[(String, Vec<u8>)]) -> [Value; 3] {
    let base64 = |bytes: &[u8]| STANDARD.encode(bytes);
    let of_etcd = |(key, value): &(String, Vec<u8>)| match value.as_slice() {
        [] => json!({"key": base64(key.as_bytes()), "mod_revision": 3}),
        value => json!({"key": base64(key.as_bytes()), "mod_revision": 3, "value": base64(value)}),
    };
    let of_consul =
        |(key, value): &(String, Vec<u8>)| json!({"key": key, "flags": 0, "value": base64(value)});
    let of_map = |(key, value): &(String, Vec<u8>)| (key.clone(), json!({"base64": base64(value)}));
    let etcd: Vec<Value> = keys.iter().map(of_etcd).collect();
    let count = keys.len();
    [
        json!({"header": {"cluster_id": 1}, "kvs": etcd, "count": count}),
        keys.iter().map(of_consul).collect(),
        Value::Object(keys.iter().map(of_map).collect()),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig {
        failure_persistence: None,
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn every_key_and_value_is_read_as_it_was(
        keys in prop::collection::btree_map(".{1,9}", prop::collection::vec(any::<u8>(), 0..9), 1..9),
        is_pretty: bool,
    ) {
        let keys: Vec<(String, Vec<u8>)> = keys.into_iter().collect();
        for file in written(&keys) {
            let text = if is_pretty { serde_json::to_string_pretty(&file) } else { serde_json::to_string(&file) };
            let text = text.expect("JSON").replace('\n', "\r\n");
            let found = read(format!("\u{feff}{text}\r\n").as_bytes()).expect("it is whole").0;
            let found: Vec<_> = found.into_iter().map(|it| (String::from_utf8(it.key).expect("text"), it.value)).collect();
            prop_assert_eq!(&found, &keys);
        }
    }
}
