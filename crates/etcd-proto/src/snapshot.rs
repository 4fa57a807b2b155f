//! Reads the keys, leases and accounts in a snapshot that etcd wrote. The caller verifies the
//! file's checksum. Errors of the kind `InvalidData` mean that the file is corrupt.

use std::collections::HashSet;
use std::io::{self, Read, Seek};

use bytes::{Buf, Bytes};

use crate::Message;
use crate::bolt_reader::{Cursor, Reader, corrupt};
use crate::field::Field;
use crate::message::{DecodeBudget, messages};
use crate::messages::{KeyValue, Lease, Permission};

/// A stored revision is the main revision, `_`, and the sub-revision. A deletion's is followed by `t`.
const REVISION_LEN: usize = 17;
/// mmapd adds this key to the bucket `meta` if its cluster had authentication enabled, because it
/// writes no accounts for etcd. etcd ignores the key.
pub const ACCOUNTS_OMITTED: &str = "mmapdAccountsOmitted";
const FIELDS_MAX: usize = 100_000;

messages! { "authpb":
    User { 1 name: String, 2 password: String, 3 roles: Vec<String> }
    Role { 1 name: String, 2 permissions "keyPermission": Vec<Permission> }
}

/// An open snapshot. Everything but the keys is in memory.
#[derive(Debug)]
pub struct Snapshot<R> {
    reader: Reader<R>,
    pub revision: u64,
    pub leases: Vec<Lease>,
    pub users: Vec<User>,
    pub roles: Vec<Role>,
    pub auth_enabled: bool,
    /// See [`ACCOUNTS_OMITTED`].
    pub accounts_omitted: bool,
}

impl<R: Read + Seek> Snapshot<R> {
    pub fn open(input: R) -> io::Result<Self> {
        let mut reader = Reader::open(input)?;
        if reader.bucket("meta")?.next()?.is_none() {
            return Err(corrupt("this bbolt database is not etcd's"));
        }
        // A compaction may have removed the newest change, if that was a deletion.
        let marks = [
            reader.bucket("key")?.next()?.map(|(key, _)| key),
            get(reader.bucket("meta")?, "finishedCompactRev")?,
            get(reader.bucket("meta")?, "scheduledCompactRev")?,
        ];
        Ok(Self {
            revision: marks
                .iter()
                .flatten()
                .try_fold(1, |newest, mark| main_revision(mark).map(|it| it.max(newest)))?,
            leases: all(reader.bucket("lease")?)?,
            users: all(reader.bucket("authUsers")?)?,
            roles: all(reader.bucket("authRoles")?)?,
            auth_enabled: get(reader.bucket("auth")?, "authEnabled")?
                .is_some_and(|it| it[..] == [1]),
            accounts_omitted: get(reader.bucket("meta")?, ACCOUNTS_OMITTED)?.is_some(),
            reader,
        })
    }

    /// The newest version of each key that is not deleted, most recently written first.
    pub fn keys(&mut self) -> io::Result<Keys<'_, R>> {
        Ok(Keys {
            changes: self.reader.bucket("key")?,
            seen: HashSet::new(),
            revision: self.revision,
        })
    }
}

/// See [`Snapshot::keys`]. It keeps the keys' names in memory, but no values.
#[derive(Debug)]
pub struct Keys<'a, R> {
    changes: Cursor<'a, R>,
    seen: HashSet<Box<[u8]>>,
    revision: u64,
}

impl<R: Read + Seek> Keys<'_, R> {
    pub fn read(&mut self) -> io::Result<Option<KeyValue>> {
        while let Some((place, value)) = self.changes.next()? {
            let revision = main_revision(&place)?;
            if revision > std::mem::replace(&mut self.revision, revision) {
                return Err(corrupt("the revisions are out of order"));
            }
            // `etcdutl snapshot restore --bump-revision` stores a revision without a change.
            if value.is_empty() {
                continue;
            }
            let pair = decode::<KeyValue>(value)?;
            if !self.seen.insert(pair.key[..].into()) || place.len() > REVISION_LEN {
                continue;
            }
            let is_valid = pair.mod_revision.cast_unsigned() == revision
                && (1..=pair.mod_revision).contains(&pair.create_revision)
                && pair.version > 0
                && !pair.key.is_empty();
            return if is_valid {
                Ok(Some(pair))
            } else {
                Err(corrupt(format!("revision {revision} is corrupt")))
            };
        }
        Ok(None)
    }
}

fn main_revision(mut place: &[u8]) -> io::Result<u64> {
    match place.get(REVISION_LEN..) {
        Some([] | [b't']) => place.get_i64().try_into().map_err(corrupt),
        _ => Err(corrupt("a revision is malformed")),
    }
}

pub(crate) fn decode<M: Message + Default>(bytes: Bytes) -> io::Result<M> {
    let mut message = M::default();
    <dyn Message>::merge_fields(&mut message, bytes, &mut DecodeBudget::new(FIELDS_MAX))
        .map_err(corrupt)?;
    Ok(message)
}

fn all<M: Message + Default>(mut bucket: Cursor<'_, impl Read + Seek>) -> io::Result<Vec<M>> {
    std::iter::from_fn(|| bucket.next().transpose()).map(|pair| decode(pair?.1)).collect()
}

fn get(mut bucket: Cursor<'_, impl Read + Seek>, name: &str) -> io::Result<Option<Bytes>> {
    while let Some((key, value)) = bucket.next()? {
        if key == name {
            return Ok(Some(value));
        }
    }
    Ok(None)
}
