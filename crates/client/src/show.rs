//! Serializes results to the JSON that the service uses, for programs that forward them.

use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use serde::ser::Serializer;
use serde_json::{Map, Value};

use super::history::{Change, History};
use super::locks::Lock;
use super::types::Entry;
use super::watch::Event;
use api::answers::ChangeKind;
use api::encoding::{Encoding, encode};
use api::show_duration;

type Object = Map<String, Value>;

/// A field with these bytes: `name` with text or, if they are not UTF-8, `name_b64`.
fn field(name: &str, bytes: &[u8]) -> (String, Value) {
    match encode(bytes) {
        (text, Encoding::Utf8) => (name.to_owned(), text.into()),
        (text, Encoding::Base64) => (format!("{name}_b64"), text.into()),
    }
}

fn value_into(object: &mut Object, value: &[u8]) {
    let (value, encoding) = encode(value);
    object.insert("value".into(), value.into());
    if encoding == Encoding::Base64 {
        object.insert("encoding".into(), "base64".into());
    }
}

impl Entry {
    fn object(&self) -> Object {
        let mut object = Object::from_iter([field("key", &self.key)]);
        // In a listing without values the value is unknown.
        if self.value.len() as u64 == self.size {
            value_into(&mut object, &self.value);
        }
        for (name, number) in [
            ("size", self.size),
            ("create_revision", self.create_revision),
            ("mod_revision", self.mod_revision),
            ("version", self.version),
        ] {
            object.insert(name.into(), number.into());
        }
        object.insert("content_type".into(), self.content_type.as_str().into());
        object.extend(self.lease.map(|id| ("lease".to_owned(), id.into())));
        object.extend(self.ttl.map(|ttl| ("ttl".to_owned(), show_duration(ttl).into())));
        object
    }
}

impl Serialize for Entry {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        self.object().serialize(out)
    }
}

impl Change {
    fn object(&self) -> Object {
        let kind = serde_json::to_value(self.kind).unwrap_or_default();
        let mut object = Object::from_iter([("type".to_owned(), kind), field("key", &self.key)]);
        object.insert("revision".into(), self.revision.into());
        if self.kind == ChangeKind::Put {
            value_into(&mut object, &self.value);
            object.insert("content_type".into(), self.content_type.as_str().into());
        }
        for (name, number) in [
            ("version", self.version),
            ("create_revision", self.create_revision),
            ("prev_revision", self.prev_revision),
        ] {
            object.extend(number.map(|number| (name.to_owned(), number.into())));
        }
        object.extend(self.prev.as_ref().map(|prev| ("prev".to_owned(), prev.object().into())));
        object.insert("reason".into(), serde_json::to_value(self.reason).unwrap_or_default());
        for (name, text) in [("at", &self.at), ("by", &self.by)] {
            object.extend(text.as_deref().map(|text| (name.to_owned(), text.into())));
        }
        object
    }
}

impl Serialize for Change {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        self.object().serialize(out)
    }
}

impl Serialize for Event {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        struct Json<'a> {
            revision: u64,
            changes: &'a [Change],
        }
        Json { revision: self.revision, changes: &self.changes }.serialize(out)
    }
}

impl Serialize for History {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        struct Json<'a> {
            revision: u64,
            oldest_revision: u64,
            #[serde(skip_serializing_if = "Option::is_none")]
            complete_since: Option<&'a str>,
            #[serde(skip_serializing_if = "Option::is_none")]
            next_before: Option<u64>,
            changes: &'a [Change],
        }
        let Self { ref changes, revision, next_before, oldest_revision, .. } = *self;
        let complete_since = self.complete_since.as_deref();
        Json { revision, oldest_revision, complete_since, next_before, changes }.serialize(out)
    }
}

impl Serialize for Lock {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let mut object = Object::from_iter([field("name", &self.name)]);
        object.insert("token".into(), self.token.into());
        object.insert("ticket".into(), self.ticket.into());
        object.insert("lease".into(), self.lease.into());
        object.insert("owner".into(), self.owner.as_str().into());
        object.serialize(out)
    }
}

/// Writes an optional duration as text.
#[expect(clippy::ref_option, reason = "serde hands it over so")]
pub(super) fn ttl<S: Serializer>(ttl: &Option<Duration>, out: S) -> Result<S::Ok, S::Error> {
    ttl.map(show_duration).serialize(out)
}

/// Writes a duration as text.
pub(super) fn duration<S: Serializer>(duration: &Duration, out: S) -> Result<S::Ok, S::Error> {
    show_duration(*duration).serialize(out)
}

/// Writes the keys that are attached to a lease.
#[expect(clippy::ref_option, reason = "serde hands it over so")]
pub(super) fn keys<S: Serializer>(keys: &Option<Vec<Bytes>>, out: S) -> Result<S::Ok, S::Error> {
    let one = |key: &Bytes| Object::from_iter([field("key", key)]);
    keys.as_ref().map(|keys| keys.iter().map(one).collect::<Vec<_>>()).serialize(out)
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;
    use serde_json::json;

    use super::*;

    #[test]
    fn results_serialize_to_the_json_of_the_service() {
        for entry in [
            json!({"key": "a", "value": "x", "size": 1, "create_revision": 1, "mod_revision": 2,
                   "version": 2, "content_type": "text/plain", "lease": 7, "ttl": "5s"}),
            json!({"key_b64": "/w==", "value": "AP8=", "encoding": "base64", "size": 2,
                   "create_revision": 1, "mod_revision": 1, "version": 1, "content_type": ""}),
            json!({"key": "keys-only", "size": 9, "create_revision": 1, "mod_revision": 1,
                   "version": 1, "content_type": ""}),
        ] {
            let read = Entry::deserialize(&entry).expect("an entry");
            assert_eq!(serde_json::to_value(&read).expect("JSON"), entry);
        }
        let lock = json!({"name_b64": "/w==", "token": 9, "ticket": 8, "lease": 7, "owner": "me"});
        let read = Lock::deserialize(&lock).expect("a lock");
        assert_eq!(serde_json::to_value(&read).expect("JSON"), lock);
    }
}
