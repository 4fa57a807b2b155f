//! Encrypts each object as an `age` file. Nodes have only public keys.

use std::fmt;
use std::io::{self, Read, Write};
use std::path::Path;

use bytes::Bytes;

use crate::error::Error;
use crate::layout::{self, ENCRYPTED};

type Recipient = Box<dyn age::Recipient + Send + Sync>;

/// The public keys to encrypt to. Without any, objects are stored as plaintext.
pub(crate) struct Recipients(Vec<Recipient>);

impl Recipients {
    pub(crate) fn parse(keys: &str) -> Result<Self, Error> {
        let keys = keys.split([',', ' ', '\n', '\r']).filter(|key| !key.is_empty());
        let recipients = keys.map(recipient).collect::<Option<_>>().map(Self).ok_or_else(|| {
            Error::Config("backup.encrypt_to needs public age keys, which begin with age1".into())
        })?;
        // age rejects a mix of classic and post-quantum keys.
        recipients.seal("", Vec::new())?;
        Ok(recipients)
    }

    /// Returns an object's name and the bytes to store.
    pub(crate) fn seal(&self, stem: &str, plain: Vec<u8>) -> Result<(String, Vec<u8>), Error> {
        if self.0.is_empty() {
            return Ok((layout::name(stem, &plain, ""), plain));
        }
        let sealed = self.encrypt(&plain);
        let sealed = sealed.map_err(|why| Error::Config(format!("backup.encrypt_to: {why}")))?;
        Ok((layout::name(stem, &sealed, ENCRYPTED), sealed))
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
#[derive(Default)]
pub(crate) struct Identities(Vec<Box<dyn age::Identity + Send + Sync>>);

impl Identities {
    /// No error quotes the path, because it may be the key itself.
    pub(crate) fn read(file: &Path) -> Result<Self, Error> {
        let text = std::fs::read(file)
            .map_err(|why| Error::Config(format!("cannot read the --identity file: {why}")))?;
        let parsed = age::IdentityFile::from_buffer(&text[..]).ok();
        parsed.and_then(|file| file.into_identities().ok()).map(Self).ok_or_else(|| {
            Error::Config("--identity needs a private key file, as written by age-keygen".into())
        })
    }

    /// Returns an object's plaintext.
    pub(crate) fn open(&self, name: &str, stored: Bytes) -> Result<Bytes, Error> {
        if !name.ends_with(ENCRYPTED) {
            return Ok(stored);
        }
        let keys = self.0.iter().map(|it| &**it as _);
        let mut reader =
            match age::Decryptor::new_buffered(&stored[..]).and_then(|it| it.decrypt(keys)) {
                Err(age::DecryptError::NoMatchingKeys) => {
                    return Err(Error::Config(format!(
                        "object {name} is encrypted: pass the matching private key with --identity"
                    )));
                }
                reader => reader.map_err(|why| Error::corrupt(name, why))?,
            };
        let mut plain = Vec::with_capacity(stored.len());
        reader.read_to_end(&mut plain).map_err(|why| Error::corrupt(name, why))?;
        Ok(plain.into())
    }
}

impl fmt::Debug for Recipients {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} recipients", self.0.len())
    }
}

impl fmt::Debug for Identities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} identities", self.0.len())
    }
}
