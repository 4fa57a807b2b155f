//! Tests a destination before the cluster stores its settings.
//!
//! One node writes an object. Every voter then writes, lists and reads one of its own, and must also
//! find the first one, which shows that all see the same place.

use super::BackupThreads;
use super::race::Race;
use crate::bucket::Bucket;
use crate::encryption::Recipients;
use archive_engine::{Fault, layout};
use replica::node::random_u64;
use settings::cluster::Stored;
use state::backup::ACCESS_SETTINGS;

const DIRECTORY: &str = "probes";
const CONTENT: &[u8] = b"mmapd wrote this object to test the destination. It can be deleted.\n";

/// Whether a change of this setting needs a test of the destination.
#[must_use]
pub fn is_location(setting: &str) -> bool {
    setting == "backup.url" || ACCESS_SETTINGS.contains(&setting)
}

/// The random number in the name of a test object, which may come from another node.
fn index_of(name: &str) -> Result<u64, Fault> {
    layout::index_in(DIRECTORY, name)
        .ok_or_else(|| Fault::Config("invalid name of a test object".into()))
}

/// One node's access to a proposed destination. Its methods block.
#[derive(Debug)]
pub struct Probe {
    bucket: Bucket,
    /// The proposed `backup.encrypt_to` is empty.
    wants_clear_text: bool,
    /// The cluster would encrypt its uploads.
    has_recipients: bool,
}

impl BackupThreads {
    /// Validates what the cluster would use with `stored`. `None` if backups would be disabled.
    pub fn probe(&self, stored: &Stored) -> Result<Option<Probe>, Fault> {
        let host = &self.0.get().ok_or_else(|| Fault::unavailable("the node is starting"))?.host;
        let mut seen = host.observe()?;
        seen.configured = host.configured(stored).into();
        let wanted = seen.configured.stored_encrypt_to.as_deref();
        wanted.map(Recipients::parse).transpose()?;
        let Some(target) = archive_engine::choose_locally(&seen) else { return Ok(None) };
        let bucket = host.bucket(&target)?;
        let wants_clear_text = wanted.is_some_and(|keys| keys.trim().is_empty());
        Ok(Some(Probe { bucket, wants_clear_text, has_recipients: !target.recipients.is_empty() }))
    }
}

impl Probe {
    /// Rejects settings that would send clear text to an encrypted archive.
    ///
    /// The cluster's record covers only the current URL, so this also lists the full backups. The log
    /// is too long to list within a request; the leader's check of the archive covers it later.
    pub fn check_encryption(&self) -> Result<(), Fault> {
        let has_encrypted_backup = || {
            // `begin` reports a listing that fails.
            let parts = self.bucket.list_in("parts", None).unwrap_or_default();
            parts.iter().any(|part| part.name.ends_with(layout::ENCRYPTED))
        };
        let is_conflict =
            if self.has_recipients { self.wants_clear_text } else { has_encrypted_backup() };
        if is_conflict {
            return Err(Fault::Config(
                "the archive is encrypted and never receives clear text: set backup.encrypt_to, or \
                 use a new URL for backups without encryption"
                    .into(),
            ));
        }
        Ok(())
    }

    /// Creates the directory and writes the first object. Returns its name.
    pub fn begin(&self) -> Result<String, Fault> {
        self.bucket.create()?;
        self.begin_in_archive()
    }

    /// Like [`Self::begin`], but a missing directory is an error. In an empty mount point, a new one would
    /// look like an archive that has lost its witness.
    pub fn begin_in_archive(&self) -> Result<String, Fault> {
        self.write().inspect_err(|_| self.bucket.remove_empty(DIRECTORY))
    }

    /// The test on another voter. `None` if this node does not find the object `first`.
    pub fn join(&self, first: &str) -> Result<Option<()>, Fault> {
        index_of(first)?;
        match self.bucket.get(first) {
            Err(Fault::Missing(_)) => return Ok(None),
            found => drop(found?),
        }
        self.delete(self.write()?);
        Ok(Some(()))
    }

    /// The further test for a witness. Both nodes derive the same names from `first`.
    pub fn race(&self, first: &str) -> Result<Race, Fault> {
        Race::new(self.bucket.clone(), format!("{DIRECTORY}/race-{}", index_of(first)?))
    }

    pub fn end(&self, first: String) {
        self.delete(first);
        self.bucket.remove_empty(DIRECTORY);
    }

    fn write(&self) -> Result<String, Fault> {
        let stem = format!("{DIRECTORY}/{}", random_u64() >> 1);
        let name = layout::name(&stem, CONTENT, "");
        self.bucket.put(&name, CONTENT.to_vec())?;
        self.read(&name, &stem).inspect_err(|_| self.delete(name.clone()))?;
        Ok(name)
    }

    fn read(&self, name: &str, stem: &str) -> Result<(), Fault> {
        self.bucket.get(name)?;
        let is_listed = |after| {
            self.bucket.list_in(DIRECTORY, after).map(|all| all.iter().any(|it| it.name == name))
        };
        if !is_listed(None)? {
            return Err(Fault::unavailable("a new object is missing from the listing"));
        }
        // As in the checks of the log, the offset is not an object's name. A service may ignore it.
        if !is_listed(Some(stem))? {
            return Err(Fault::Denied(
                "the service omits objects from a listing with an offset, so the archive cannot be \
                 checked; upgrade the service or use another one"
                    .into(),
            ));
        }
        Ok(())
    }

    /// Keys that may not delete are fine.
    fn delete(&self, name: String) {
        drop(self.bucket.delete(&[name]));
    }
}
