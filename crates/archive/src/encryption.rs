//! Compresses each object as a `zstd` frame, then encrypts it as an `age` file. Both steps are
//! optional, and the object's name records them. Nodes have only public keys.

use std::fmt;
use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use api::text::{credentials, read_text};
use archive_engine::Fault;
use archive_engine::layout::{self, COMPRESSED, ENCRYPTED, OBJECT_MAX};

type Recipient = Box<dyn age::Recipient + Send + Sync>;

/// The public keys to encrypt to. Without any, objects are stored as plaintext.
pub(crate) struct Recipients(Vec<Recipient>);

impl Recipients {
    pub(crate) fn parse(keys: &str) -> Result<Self, Fault> {
        let keys = keys.split([',', ' ', '\n', '\r']).filter(|key| !key.is_empty());
        let recipients = keys.map(recipient).collect::<Option<_>>().map(Self).ok_or_else(|| {
            Fault::Config("backup.encrypt_to needs public age keys, which begin with age1".into())
        })?;
        // age rejects a mix of classic and post-quantum keys.
        recipients.seal("", &[])?;
        Ok(recipients)
    }

    /// Returns an object's name and the bytes to store.
    pub(crate) fn seal(&self, stem: &str, plain: &[u8]) -> Result<(String, Vec<u8>), Fault> {
        let mut content = zstd::bulk::compress(plain, zstd::DEFAULT_COMPRESSION_LEVEL)
            .map_err(|why| Fault::unavailable(format!("cannot compress {stem}: {why}")))?;
        let mut extension = String::from(COMPRESSED);
        if !self.0.is_empty() {
            content = self
                .encrypt(&content)
                .map_err(|why| Fault::Config(format!("backup.encrypt_to: {why}")))?;
            extension.push_str(ENCRYPTED);
        }
        Ok((layout::name(stem, &content, &extension), content))
    }

    fn encrypt(&self, plain: &[u8]) -> io::Result<Vec<u8>> {
        let encryptor = age::Encryptor::with_recipients(self.0.iter().map(|it| &**it as _));
        let mut writer = encryptor.map_err(io::Error::other)?.wrap_output(Vec::new())?;
        writer.write_all(plain)?;
        writer.finish()
    }
}

#[expect(deprecated, reason = "X25519 keys are the only kind that older age-keygen creates")]
fn recipient(key: &str) -> Option<Recipient> {
    if let Ok(classic) = key.parse::<age::x25519::Recipient>() {
        return Some(Box::new(classic));
    }
    Some(Box::new(key.parse::<age::pq::Recipient>().ok()?))
}

/// The private keys to decrypt with.
#[derive(Clone)]
pub(crate) struct Identities {
    keys: Vec<Arc<dyn age::Identity + Send + Sync>>,
    /// The flag or setting with which the user provides them, for errors.
    option: &'static str,
}

impl Identities {
    pub(crate) const SETTING: &str = "backup.identity";
    pub(crate) const NONE: Self = Self { keys: Vec::new(), option: Self::SETTING };

    /// An empty path gives no keys. No error quotes the path, because it may be the key itself.
    pub(crate) fn read(file: &Path, option: &'static str) -> Result<Self, Fault> {
        if file.as_os_str().is_empty() {
            return Ok(Self { keys: Vec::new(), option });
        }
        let unreadable = |why| Fault::Config(format!("cannot read the {option} file: {why}"));
        let bytes = std::fs::read(file).map_err(|error| unreadable(error.to_string()))?;
        let text = read_text(&bytes).map_err(|why| unreadable(why.to_string()))?;
        let keys: String = credentials(&text).flat_map(|line| [line.value, "\n"]).collect();
        let parsed = age::IdentityFile::from_buffer(keys.as_bytes()).ok();
        let keys = parsed.and_then(|file| file.into_identities().ok());
        keys.map(|keys| Self { keys: keys.into_iter().map(Arc::from).collect(), option })
            .ok_or_else(|| {
                Fault::Config(format!(
                    "{option} needs a private key file, as written by age-keygen"
                ))
            })
    }

    /// Returns an object's plaintext.
    pub(crate) fn open(&self, name: &str, stored: Bytes) -> Result<Bytes, Fault> {
        let (inner, content) = match name.strip_suffix(ENCRYPTED) {
            Some(inner) => (inner, self.decrypt(name, &stored)?),
            None => (name, stored),
        };
        if inner.ends_with(COMPRESSED) { decompress(name, &content) } else { Ok(content) }
    }

    fn decrypt(&self, name: &str, stored: &[u8]) -> Result<Bytes, Fault> {
        let (keys, option) = (self.keys.iter().map(|it| &**it as _), self.option);
        let mut reader = match age::Decryptor::new_buffered(stored).and_then(|it| it.decrypt(keys))
        {
            Err(age::DecryptError::NoMatchingKeys) => {
                return Err(Fault::Config(format!(
                    "object {name} is encrypted: pass the matching private key with {option}"
                )));
            }
            reader => reader.map_err(|why| Fault::corrupt(name, why))?,
        };
        let mut plain = Vec::with_capacity(stored.len());
        reader.read_to_end(&mut plain).map_err(|why| Fault::corrupt(name, why))?;
        Ok(plain.into())
    }
}

/// Allocates only the size that the frame declares, and fails if the content is larger.
fn decompress(name: &str, frame: &[u8]) -> Result<Bytes, Fault> {
    let size = zstd::zstd_safe::get_frame_content_size(frame).ok().flatten();
    let size = size.filter(|size| *size <= OBJECT_MAX).and_then(|size| size.try_into().ok());
    let size =
        size.ok_or_else(|| Fault::corrupt(name, "it is not a zstd frame of a valid size"))?;
    zstd::bulk::decompress(frame, size).map(Bytes::from).map_err(|why| Fault::corrupt(name, why))
}

impl fmt::Debug for Recipients {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} recipients", self.0.len())
    }
}

impl fmt::Debug for Identities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} identities", self.keys.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seal(plain: &[u8]) -> (String, Bytes) {
        let (name, stored) = Recipients(Vec::new()).seal("log/1", plain).unwrap();
        (name, stored.into())
    }

    #[test]
    fn a_truncated_frame_is_corrupt() {
        let plain = b"value".repeat(1000);
        let (name, stored) = seal(&plain);
        assert_eq!(Identities::NONE.open(&name, stored.clone()).unwrap(), plain);
        for len in 0..stored.len() {
            let opened = Identities::NONE.open(&name, stored.slice(..len));
            assert!(matches!(opened, Err(Fault::Corrupt { .. })), "{len}");
        }
    }

    #[test]
    fn an_object_cannot_expand_beyond_the_limit() {
        let (name, stored) = seal(&vec![0; usize::try_from(OBJECT_MAX).unwrap() + 1]);
        assert!(matches!(Identities::NONE.open(&name, stored), Err(Fault::Corrupt { .. })));
    }
}
