//! Reads the keys that `etcdctl`, Consul and mmapd exported. The format is detected from the
//! content:
//!
//! | content | written by |
//! |---|---|
//! | an object with a `header` and `kvs` | `etcdctl get --prefix '' -w json`, or the JSON gateway of etcd |
//! | an array of objects with `flags` | `consul kv export`, or `/v1/kv/?recurse` of Consul |
//! | an object with a string for each key | `mmapd export`, or people |
//! | one object for each key | `mmapd dump`, `mmapctl ls --values -o json`, or `jq` |
//! | an array of such objects | `jq -s .` |
//!
//! One key is in memory at a time.

use std::fmt;
use std::io::{self, BufRead, Cursor, Read};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde::de::value::{MapAccessDeserializer, MapDeserializer};
use serde::de::{self, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

use super::text::{NO_BREAK_SPACE, TextReader, explain_json, explain_json_at};

/// The content type of values that are text.
const TEXT: &str = "text/plain; charset=utf-8";
/// Bytes needed to identify a binary file format.
const START: u64 = 20;
/// Maximum length of the first object for format detection. mmapd never writes a longer line.
const LINE_MAX: u64 = 32 << 20;

/// What a top-level field may hold.
const EXPECTED_VALUE: &str = "a string or {\"base64\":\"...\"}";
const NOT_JSON: &str = "expected a JSON object or array, as written by `etcdctl get --prefix '' -w \
                        json` or `consul kv export`";

/// An object with more fields is not a line.
const FIELDS_MAX: usize = 64;

/// The two readings of a lone object such as `{"key":"a","value":"b"}`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// The object describes one key.
    Lines,
    /// Each field is a key.
    Map,
}

/// A key as it was exported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exported {
    /// The key.
    pub key: Vec<u8>,
    /// The value.
    pub value: Vec<u8>,
    /// The content type; empty for binary values.
    pub content_type: String,
    /// The key's remaining time to live.
    pub ttl: Option<Duration>,
    /// The key belonged to an etcd lease or a Consul session with an unknown expiry.
    pub leased: bool,
}

impl Exported {
    /// A permanent key, which has the type of text if its value is UTF-8.
    #[must_use]
    pub fn new(key: Vec<u8>, value: Vec<u8>) -> Self {
        let content_type = if std::str::from_utf8(&value).is_ok() { TEXT } else { "" };
        Self { key, value, content_type: content_type.into(), ttl: None, leased: false }
    }
}

/// Statistics and warnings about the input.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The number of keys, including duplicates.
    pub keys: u64,
    /// The number of keys with Consul flags, which mmapd does not support.
    pub flagged: u64,
    /// Why keys or values may be missing.
    pub missing: Option<String>,
    /// The reading that was chosen for ambiguous input, if the caller had no preference.
    pub guessed: Option<Shape>,
    /// Set if the input looks like Consul's without `flags`: a key whose value is text in base64.
    /// The values are passed on as they are written.
    pub base64_key: Option<String>,
    /// The highest revision of the exported store that the input names; 0 if it names none.
    pub revision: u64,
}

impl Summary {
    /// The warning of a command that does not decode the values; see [`Self::base64_key`].
    #[must_use]
    pub fn base64_warning(&self) -> Option<String> {
        self.base64_key.as_ref().map(|key| {
            format!(
                "{key:?} and the other values look like base64, but are stored as they are; if this \
                 is a Consul file, add \"flags\": 0 to each record, or use `mmapctl import`"
            )
        })
    }
}

/// Why the callback rejected a key.
#[derive(Debug)]
pub enum Refusal<E> {
    /// The key is invalid. Its position in the input is added to the message.
    Unfit(String),
    /// A failure unrelated to the input.
    Failed(E),
}

/// Why not all keys were read.
#[derive(Debug)]
pub enum ReadError<E> {
    /// The input cannot be read, or is not text; see [`super::text::not_text`].
    Input(io::Error),
    /// The content is invalid.
    Content {
        /// The message, which includes the position.
        why: String,
        /// The kind of mistake.
        cause: Cause,
    },
    /// The callback failed.
    Failed(E),
}

/// The kind of mistake in invalid content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The input begins with neither an object nor an array.
    NotJson,
    /// A top-level field has a typed or nested value.
    NotString,
    /// Any other mistake.
    Other,
}

impl Cause {
    /// Whether the input may be a configuration file instead of an export.
    #[must_use]
    pub fn suggests_settings(self) -> bool {
        matches!(self, Self::NotJson | Self::NotString)
    }
}

impl<E> ReadError<E> {
    fn content(why: impl Into<String>) -> Self {
        Self::Content { why: why.into(), cause: Cause::Other }
    }
}

impl<E> From<io::Error> for ReadError<E> {
    fn from(error: io::Error) -> Self {
        Self::Input(error)
    }
}

/// Calls `take` for every key in `input`. `prefer` applies only if the input is ambiguous.
pub fn read_exported<E>(
    input: impl Read,
    prefer: Option<Shape>,
    take: &mut dyn FnMut(Exported) -> Result<(), Refusal<E>>,
) -> Result<Summary, ReadError<E>> {
    read_with_revisions(input, prefer, &mut |key, _| take(key))
}

/// Like [`read_exported`], but also passes the highest revision that the input has named so far.
pub fn read_with_revisions<E>(
    mut input: impl Read,
    prefer: Option<Shape>,
    take: &mut dyn FnMut(Exported, u64) -> Result<(), Refusal<E>>,
) -> Result<Summary, ReadError<E>> {
    let mut start = Vec::new();
    input.by_ref().take(START).read_to_end(&mut start)?;
    if let Some(what) = other_file(&start) {
        return Err(ReadError::content(what));
    }
    let mut input = TextReader::new(Cursor::new(start).chain(input));
    let start = input.fill_buf()?.trim_ascii_start();
    match start.first() {
        None => return Ok(Summary::default()),
        Some(b'{' | b'[') => {}
        Some(_) if start.starts_with(NO_BREAK_SPACE.as_bytes()) => {
            let why = "the file begins with a no-break space (U+00A0); remove it";
            return Err(ReadError::content(why));
        }
        Some(_) => return Err(ReadError::Content { why: NOT_JSON.into(), cause: Cause::NotJson }),
    }
    let mut first = Vec::new();
    let (shape, is_ambiguous) = detect(&mut input, &mut first)?;
    let guessed = (is_ambiguous && prefer.is_none()).then_some(shape);
    let mut taker =
        Taker { take, failed: None, summary: Summary { guessed, ..Summary::default() } };
    let input = Cursor::new(first).chain(input);
    match prefer.filter(|_| is_ambiguous).unwrap_or(shape) {
        Shape::Lines => read_lines(input, &mut taker)?,
        Shape::Map => read_document(input, &mut taker)?,
    }
    Ok(taker.summary)
}

/// Describes a binary file that users may mistake for an export.
fn other_file(start: &[u8]) -> Option<&'static str> {
    if start.starts_with(&[0x1f, 0x8b]) {
        Some(
            "the file is compressed. If it is a Consul snapshot, export the keys with \
             `consul kv export`",
        )
    } else if start.get(16..20) == Some(&[0xed, 0xda, 0x0c, 0xed]) {
        Some("the file is an etcd snapshot. Export the keys with `etcdctl get --prefix '' -w json`")
    } else if start.starts_with(b"MMBK") {
        Some("the file is an mmapd backup; use `mmapctl restore`")
    } else {
        None
    }
}

/// Returns the likely shape of the input, and whether the other one fits too. The bytes that were
/// read are appended to `consumed`.
fn detect(input: impl Read, consumed: &mut Vec<u8>) -> io::Result<(Shape, bool)> {
    let mut json = serde_json::Deserializer::from_reader(Tee(input.take(LINE_MAX), consumed));
    let (fields, is_alone) = match (json.deserialize_map(LineFields), json.end()) {
        (Err(error), _) | (_, Err(error)) if error.is_io() => return Err(error.into()),
        (Err(_), _) => return Ok((Shape::Map, false)),
        (Ok(fields), end) => (fields, end.is_ok()),
    };
    let text = |name: &str| fields.get(name).and_then(Value::as_str);
    let has_key = text("key").or(text("key_b64")).is_some();
    let is_valid_map = is_alone && fields.values().all(|it| it.is_string() || it.is_object());
    if !is_valid_map {
        let kinds = ["hard_state", "entry", "damaged", "state", "key", "end"];
        let is_line = has_key || text("type").is_some_and(|kind| kinds.contains(&kind));
        return Ok((if is_line { Shape::Lines } else { Shape::Map }, false));
    }
    let is_typed = text("type") == Some("key");
    let is_ambiguous = has_key && (is_typed || text("value").is_some());
    let names = ["key", "key_b64", "value", "encoding", "content_type", "ttl"];
    let is_record = is_typed || fields.keys().all(|name| names.contains(&name.as_str()));
    // `mmapd export` starts each key on a new line and, unlike `jq`, does not indent it.
    let is_export = consumed.windows(2).any(|pair| pair == b"\n\"");
    let is_line = is_ambiguous && is_record && !is_export;
    Ok((if is_line { Shape::Lines } else { Shape::Map }, is_ambiguous))
}

/// A reader that keeps a copy of what it reads.
struct Tee<'a, R>(R, &'a mut Vec<u8>);

impl<R: Read> Read for Tee<'_, R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let len = self.0.read(into)?;
        self.1.extend_from_slice(&into[..len]);
        Ok(len)
    }
}

const ETCD_KEYS: &str = "these are etcd's keys in base64; use etcdctl's whole output, not its kvs";

/// Collects an object's fields, and fails early on an object that holds a whole export.
struct LineFields;

impl<'de> Visitor<'de> for LineFields {
    type Value = Map<String, Value>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a line")
    }

    fn visit_map<M: MapAccess<'de>>(self, mut map: M) -> Result<Self::Value, M::Error> {
        let mut fields = Map::new();
        while let Some(name) = map.next_key::<String>()? {
            if name == "kvs" || fields.len() == FIELDS_MAX {
                return Err(de::Error::invalid_type(de::Unexpected::Map, &self));
            }
            fields.insert(name, map.next_value()?);
        }
        Ok(fields)
    }
}

/// Passes keys to the callback and counts them.
struct Taker<'a, E> {
    take: &'a mut dyn FnMut(Exported, u64) -> Result<(), Refusal<E>>,
    failed: Option<E>,
    summary: Summary,
}

impl<E> Taker<'_, E> {
    /// etcd's gateway writes a revision as a string.
    fn note_revision(&mut self, field: Option<&Value>) {
        let revision = field.and_then(|it| it.as_u64().or_else(|| it.as_str()?.parse().ok()));
        self.summary.revision = self.summary.revision.max(revision.unwrap_or(0));
    }

    fn give(&mut self, key: Exported) -> Result<(), String> {
        self.summary.keys += 1;
        match (self.take)(key, self.summary.revision) {
            Ok(()) => Ok(()),
            Err(Refusal::Unfit(why)) => Err(why),
            Err(Refusal::Failed(error)) => {
                self.failed = Some(error);
                Err("the key was not accepted".into())
            }
        }
    }

    fn give_line(&mut self, mut line: Line, check: &mut DumpCheck) -> Result<(), String> {
        self.note_revision(line.revision.as_ref());
        self.note_revision(line.mod_revision.as_ref());
        self.note_revision(line.index.max(line.applied_index).map(Value::from).as_ref());
        match line.kind() {
            Some("key") => {
                // This takes the key out of the line, whose kind may depend on it.
                self.give(line.exported()?)?;
                check.keys += 1;
                return Ok(());
            }
            Some(kind) if line.value.is_some() => {
                return Err(format!(
                    "the record has a value, but its type is {kind:?}; remove that field"
                ));
            }
            Some(_) => {}
            None => return Err("the record has no field \"key\"".into()),
        }
        check.see(line);
        Ok(())
    }
}

// --- one document

/// Facts collected from a document's top-level fields.
#[derive(Debug, Default)]
struct Seen {
    is_etcd: bool,
    /// The number of top-level fields that are keys.
    members: u64,
    has_value: bool,
    /// The reading has failed at a typed or nested value. The error of serde holds only a message.
    has_non_string: bool,
    /// How many keys etcd had, and whether it left some out.
    count: u64,
    more: bool,
}

/// Yields each byte that may begin a no-break space in a read of its own. A buffered parser that stops
/// at such a byte has then read nothing beyond it.
struct SpaceSplitter<R> {
    input: R,
    /// The last read was such a byte.
    is_at_lead: bool,
}

impl<R: BufRead> SpaceSplitter<R> {
    const LEAD: u8 = NO_BREAK_SPACE.as_bytes()[0];

    /// The character that the last read began, if it may be a no-break space.
    fn current(&mut self) -> Vec<u8> {
        match self.input.fill_buf() {
            Ok([next, ..]) if self.is_at_lead => vec![Self::LEAD, *next],
            Ok(_) | Err(_) => Vec::new(),
        }
    }
}

impl<R: BufRead> Read for SpaceSplitter<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let ready = self.input.fill_buf()?;
        let ready = &ready[..ready.len().min(into.len())];
        let lead = ready.iter().position(|byte| *byte == Self::LEAD);
        let len = lead.map_or(ready.len(), |at| at.max(1));
        into[..len].copy_from_slice(&ready[..len]);
        self.input.consume(len);
        self.is_at_lead = lead == Some(0);
        Ok(len)
    }
}

fn read_document<E>(input: impl BufRead, taker: &mut Taker<'_, E>) -> Result<(), ReadError<E>> {
    let mut input = SpaceSplitter { input, is_at_lead: false };
    // The parser reads single bytes, for which only `BufReader` has a fast path.
    let mut json = serde_json::Deserializer::from_reader(io::BufReader::new(&mut input));
    let mut seen = Seen::default();
    let read = Document { taker, seen: &mut seen }.deserialize(&mut json);
    let read = read.and_then(|()| json.end());
    if let Some(error) = taker.failed.take() {
        return Err(ReadError::Failed(error));
    }
    let cause = if seen.has_non_string { Cause::NotString } else { Cause::Other };
    read.map_err(|error| match error {
        error if error.is_io() => ReadError::Input(error.into()),
        error => ReadError::Content { why: explain_json_at(&error, &input.current()), cause },
    })?;
    if seen.is_etcd && seen.members > 0 {
        let why = "the file mixes etcdctl's format with another one";
        return Err(ReadError::content(why));
    }
    let keys = taker.summary.keys;
    if seen.is_etcd && seen.more {
        let why = format!("etcdctl's --limit omitted keys: the file has {keys} of {}", seen.count);
        taker.summary.missing = Some(why);
    } else if seen.is_etcd && keys > 0 && !seen.has_value {
        let why = "no key has a value, as if etcdctl had been run with --keys-only";
        taker.summary.missing = Some(why.into());
    }
    Ok(())
}

struct Document<'a, 'b, E> {
    taker: &'a mut Taker<'b, E>,
    seen: &'a mut Seen,
}

impl<'de, E> DeserializeSeed<'de> for Document<'_, '_, E> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        json.deserialize_any(self)
    }
}

impl<'de, E> Visitor<'de> for Document<'_, '_, E> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map of keys and values")
    }

    fn visit_map<M: MapAccess<'de>>(self, mut map: M) -> Result<(), M::Error> {
        while let Some(name) = map.next_key::<String>()? {
            map.next_value_seed(Member { name, taker: &mut *self.taker, seen: &mut *self.seen })?;
        }
        Ok(())
    }

    fn visit_seq<S: SeqAccess<'de>>(self, mut records: S) -> Result<(), S::Error> {
        let mut check = DumpCheck::default();
        let mut first_is_consul = None;
        let (mut all_base64, mut base64_key) = (true, None);
        while let Some(record) = records.next_element::<Map<String, Value>>()? {
            let is_consul = record.contains_key("flags") || record.contains_key("Flags");
            // Consul's values are in base64, so a guess would store wrong ones.
            if *first_is_consul.get_or_insert(is_consul) != is_consul {
                let why = "the array mixes Consul keys, which have flags, with other records";
                return Err(de::Error::custom(why));
            }
            if is_etcd_key(&record) {
                return Err(de::Error::custom(ETCD_KEYS));
            }
            match all_base64.then(|| base64_record(&record)).flatten() {
                Some((key, true)) => base64_key = base64_key.or_else(|| Some(key.to_owned())),
                Some((_, false)) => {}
                None => all_base64 = false,
            }
            let record = Value::Object(record);
            if is_consul {
                let key = ConsulKey::deserialize(record).map_err(de::Error::custom)?;
                self.taker.summary.flagged += u64::from(key.flags != 0);
                self.taker.give(key.exported()?).map_err(de::Error::custom)?;
            } else {
                let line = Line::deserialize(record).map_err(de::Error::custom)?;
                self.taker.give_line(line, &mut check).map_err(de::Error::custom)?;
            }
        }
        self.taker.summary.missing = check.problem();
        self.taker.summary.base64_key = base64_key.filter(|_| all_base64);
        Ok(())
    }
}

/// If a record has only a key and a value in base64: the key, and whether the value decodes to text.
/// Words such as `true` are valid base64 too, but rarely that of text.
fn base64_record(record: &Map<String, Value>) -> Option<(&str, bool)> {
    let key = record.get("key").filter(|_| record.len() == 2)?.as_str()?;
    let value = STANDARD.decode(record.get("value")?.as_str()?).ok()?;
    let is_printable = |it: char| it.is_ascii_whitespace() || !it.is_control();
    Some((
        key,
        str::from_utf8(&value).is_ok_and(|it| !it.is_empty() && it.chars().all(is_printable)),
    ))
}

/// Whether this is an element of etcd's `kvs`. mmapd's records with revisions have more fields.
fn is_etcd_key(record: &Map<String, Value>) -> bool {
    let names = ["key", "value", "create_revision", "mod_revision", "version", "lease"];
    let key = record.get("key").and_then(Value::as_str);
    (record.contains_key("create_revision") || record.contains_key("mod_revision"))
        && record.keys().all(|name| names.contains(&name.as_str()))
        && key.is_some_and(|key| STANDARD.decode(key).is_ok())
}

fn decode<E: de::Error>(base64: &str) -> Result<Vec<u8>, E> {
    STANDARD.decode(base64).map_err(|error| E::custom(format!("invalid base64: {error}")))
}

/// A Consul key. Its CLI and its HTTP API spell the field names differently.
#[derive(Deserialize)]
struct ConsulKey {
    #[serde(alias = "Key")]
    key: String,
    #[serde(alias = "Value")]
    value: Option<String>,
    #[serde(alias = "Flags")]
    flags: u64,
    #[serde(alias = "Session")]
    session: Option<String>,
}

impl ConsulKey {
    fn exported<E: de::Error>(self) -> Result<Exported, E> {
        let value = decode(&self.value.unwrap_or_default())?;
        let leased = self.session.is_some_and(|session| !session.is_empty());
        Ok(Exported { leased, ..Exported::new(self.key.into_bytes(), value) })
    }
}

/// A key of etcd. An empty value is left out.
#[derive(Deserialize)]
struct EtcdKey {
    key: String,
    value: Option<String>,
    /// A number; the gateway writes it as a string.
    lease: Option<Value>,
    mod_revision: Option<Value>,
}

/// A top-level field: either a key or part of an etcd response. The JSON type tells them apart, so
/// a key may have any name.
struct Member<'a, 'b, E> {
    name: String,
    taker: &'a mut Taker<'b, E>,
    seen: &'a mut Seen,
}

impl<E> Member<'_, '_, E> {
    fn give<J: de::Error>(self, exported: Exported) -> Result<(), J> {
        self.seen.members += 1;
        self.taker.give(exported).map_err(J::custom)
    }

    /// The error for a value that is neither a string nor an object.
    fn wrong_type<J: de::Error>(self, found: de::Unexpected<'_>) -> J {
        self.seen.has_non_string = true;
        J::invalid_type(found, &self)
    }
}

impl<'de, E> DeserializeSeed<'de> for Member<'_, '_, E> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        json.deserialize_any(self)
    }
}

impl<'de, E> Visitor<'de> for Member<'_, '_, E> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(EXPECTED_VALUE)
    }

    fn visit_str<J: de::Error>(self, text: &str) -> Result<(), J> {
        if self.seen.is_etcd && self.name == "count" {
            self.seen.count = text.parse().map_err(J::custom)?;
            return Ok(());
        }
        let exported = Exported::new(self.name.clone().into_bytes(), text.into());
        self.give(exported)
    }

    fn visit_map<M: MapAccess<'de>>(self, map: M) -> Result<(), M::Error> {
        let fields = Map::deserialize(MapAccessDeserializer::new(map))?;
        if self.name == "header" && fields.contains_key("cluster_id") {
            self.seen.is_etcd = true;
            self.taker.note_revision(fields.get("revision"));
            return Ok(());
        }
        // The first unknown or invalid field fails, so an unknown one counts only if it is reached.
        let fields = fields.into_iter().inspect(|(name, _)| {
            self.seen.has_non_string |= !GivenFields::NAMES.contains(&name.as_str());
        });
        let fields =
            GivenFields::deserialize(MapDeserializer::new(fields)).map_err(de::Error::custom)?;
        let value = match (fields.value, fields.base64) {
            (Some(text), None) => text.into_bytes(),
            (None, Some(text)) => decode(&text)?,
            (None, None) | (Some(_), Some(_)) => {
                self.seen.has_non_string = true;
                return Err(de::Error::custom("a value is a string or {\"base64\":\"...\"}"));
            }
        };
        let ttl = fields.ttl.map(|Ttl(ttl)| ttl);
        let exported = Exported::new(self.name.clone().into_bytes(), value);
        self.give(Exported { ttl, ..exported })
    }

    fn visit_seq<S: SeqAccess<'de>>(self, mut keys: S) -> Result<(), S::Error> {
        if self.name != "kvs" {
            return Err(self.wrong_type(de::Unexpected::Seq));
        }
        self.seen.is_etcd = true;
        while let Some(EtcdKey { key, value, lease, mod_revision }) = keys.next_element()? {
            self.taker.note_revision(mod_revision.as_ref());
            self.seen.has_value |= value.as_ref().is_some_and(|value| !value.is_empty());
            let exported = Exported::new(decode(&key)?, decode(&value.unwrap_or_default())?);
            let leased = lease.is_some_and(|id| id != 0 && id != "0");
            self.taker.give(Exported { leased, ..exported }).map_err(de::Error::custom)?;
        }
        Ok(())
    }

    fn visit_u64<J: de::Error>(self, number: u64) -> Result<(), J> {
        if self.name != "count" {
            return Err(self.wrong_type(de::Unexpected::Unsigned(number)));
        }
        (self.seen.is_etcd, self.seen.count) = (true, number);
        Ok(())
    }

    fn visit_i64<J: de::Error>(self, number: i64) -> Result<(), J> {
        Err(self.wrong_type(de::Unexpected::Signed(number)))
    }

    fn visit_f64<J: de::Error>(self, number: f64) -> Result<(), J> {
        Err(self.wrong_type(de::Unexpected::Float(number)))
    }

    fn visit_unit<J: de::Error>(self) -> Result<(), J> {
        Err(self.wrong_type(de::Unexpected::Unit))
    }

    fn visit_bool<J: de::Error>(self, more: bool) -> Result<(), J> {
        if self.name != "more" {
            return Err(self.wrong_type(de::Unexpected::Bool(more)));
        }
        (self.seen.is_etcd, self.seen.more) = (true, more);
        Ok(())
    }
}

/// The object form of a value, for binary data or a time to live.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct GivenFields {
    value: Option<String>,
    base64: Option<String>,
    ttl: Option<Ttl>,
}

impl GivenFields {
    const NAMES: [&str; 3] = ["value", "base64", "ttl"];
}

/// A time to live, as `"30s"` or `30`.
#[derive(Clone, Copy, Debug, Deserialize)]
struct Ttl(#[serde(with = "super::units::duration")] Duration);

// --- lines

/// The fields of a line that are needed. Lines of `mmapd dump` have a type; those of a listing are
/// keys.
#[derive(Debug, Deserialize)]
struct Line {
    #[serde(rename = "type")]
    kind: Option<String>,
    key: Option<String>,
    key_b64: Option<String>,
    value: Option<String>,
    encoding: Option<String>,
    content_type: Option<String>,
    ttl: Option<Ttl>,
    /// The ID is not read, because `jq` may turn a large one into a floating-point number.
    lease: Option<IgnoredAny>,
    /// Marks a Consul key, whose value is in base64 without saying so.
    flags: Option<IgnoredAny>,
    /// Set in listings, and in the keys of etcd.
    mod_revision: Option<Value>,
    /// The store's revision, on the state line and on the last line of a listing.
    revision: Option<Value>,
    /// Set on log entry lines.
    index: Option<u64>,
    /// Set on the state line: the last applied entry.
    applied_index: Option<u64>,
    /// On the state line, the number of keys. On the end line, the number of key lines.
    keys: Option<u64>,
    /// Set on the end line.
    complete: Option<bool>,
    /// Marks the last line of a listing, where `count` is the number of preceding lines.
    end: Option<IgnoredAny>,
    count: Option<u64>,
}

impl Line {
    fn kind(&self) -> Option<&str> {
        match &self.kind {
            Some(kind) => Some(kind),
            None if self.end.is_some() => Some("end"),
            None => self.key.as_ref().or(self.key_b64.as_ref()).and(Some("key")),
        }
    }

    fn exported(&mut self) -> Result<Exported, String> {
        if self.flags.is_some() {
            return Err("Consul keys must be in one array; `jq -s` creates it".to_owned());
        }
        let bytes = |text: String| STANDARD.decode(text).map_err(|error| error.to_string());
        let key = match (self.key.take(), self.key_b64.take()) {
            (Some(key), None) => key.into_bytes(),
            (None, Some(key)) => bytes(key)?,
            _ => return Err("expected exactly one of key and key_b64".to_owned()),
        };
        let value = match (self.value.take(), self.encoding.as_deref()) {
            (Some(value), Some("utf-8") | None) => value.into_bytes(),
            (Some(value), Some("base64")) => bytes(value)?,
            (Some(_), Some(_)) => return Err("encoding must be utf-8 or base64".to_owned()),
            (None, _) => return Err("the value is missing".to_owned()),
        };
        let content_type = self.content_type.take().unwrap_or_default();
        let ttl = self.ttl.map(|Ttl(ttl)| ttl);
        // A dump records the lease's remaining time as `ttl`.
        let leased = self.lease.is_some() && ttl.is_none();
        Ok(Exported { key, value, content_type, ttl, leased })
    }
}

/// Checks that a dump is complete. Input with only key lines is not a dump and is always accepted.
#[derive(Debug, Default)]
struct DumpCheck {
    keys: u64,
    has_entries: bool,
    last_entry: u64,
    state: Option<Line>,
    end: Option<Line>,
}

impl DumpCheck {
    fn see(&mut self, line: Line) {
        match line.kind().unwrap_or_default() {
            "hard_state" | "damaged" => self.has_entries = true,
            "entry" => self.last_entry = line.index.unwrap_or_default(),
            "state" => self.state = Some(line),
            "end" => self.end = Some(line),
            _ => {}
        }
    }

    /// Why importing this dump would not reproduce the original store.
    fn problem(&self) -> Option<String> {
        // If the end line is present, its key count decides.
        if let Some(end) = &self.end {
            let wanted = end.keys.or(end.count).unwrap_or_default();
            return if wanted != self.keys {
                Some(format!("the dump should have {wanted} keys, but has {}", self.keys))
            } else if end.complete == Some(false) {
                Some("the dumped files are corrupt, so keys may be missing or old".into())
            } else {
                None
            };
        }
        let Some(state) = &self.state else {
            let is_dump = self.has_entries || self.last_entry > 0;
            return is_dump.then(|| "part of the dump is missing: create it again".into());
        };
        let Some(wanted) = state.keys else {
            // Version 0.1.0 prints the keys of the last checkpoint, and no end.
            let is_older = self.last_entry > state.applied_index.unwrap_or_default();
            return is_older.then(|| {
                "this dump was written by version 0.1.0, and its keys lack changes that are \
                 in its log: dump the same files again with this version"
                    .into()
            });
        };
        Some(format!(
            "the dump is truncated: it has {} of {wanted} keys and no last line; create it \
             again",
            self.keys
        ))
    }
}

fn read_lines<E>(mut input: impl BufRead, taker: &mut Taker<'_, E>) -> Result<(), ReadError<E>> {
    let mut text = Vec::new();
    let mut check = DumpCheck::default();
    let mut number = 1;
    loop {
        number += text.iter().filter(|byte| **byte == b'\n').count();
        text.clear();
        if input.read_until(b'\n', &mut text)? == 0 {
            break;
        }
        if text.trim_ascii().is_empty() {
            continue;
        }
        let wrong = |why: String| ReadError::content(format!("line {number}: {why}"));
        let mut line = serde_json::from_slice::<Line>(&text);
        if line.as_ref().is_err_and(serde_json::Error::is_eof) {
            // `jq` spreads an object over several lines.
            let object = Cursor::new(text.clone()).chain(Tee(&mut input, &mut text));
            line = Line::deserialize(&mut serde_json::Deserializer::from_reader(object));
        }
        let line = match line {
            Ok(line) => line,
            Err(error) if error.is_io() => return Err(ReadError::Input(error.into())),
            Err(error) => {
                // The parser may have stopped within a character.
                text.extend(input.fill_buf().unwrap_or_default().first());
                let why = explain_json(&error, &text);
                return Err(wrong(format!("{why} (positions count from that line)")));
            }
        };
        let may_be_etcd = line.encoding.is_none() && line.mod_revision.is_some();
        if may_be_etcd && serde_json::from_slice(&text).is_ok_and(|it| is_etcd_key(&it)) {
            return Err(wrong(ETCD_KEYS.into()));
        }
        let given = taker.give_line(line, &mut check);
        if let Some(error) = taker.failed.take() {
            return Err(ReadError::Failed(error));
        }
        given.map_err(wrong)?;
    }
    taker.summary.missing = check.problem();
    Ok(())
}
