//! S3 access keys. Their file is read for each request, so rotating them needs no signal.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use object_store::CredentialProvider;
use object_store::aws::AwsCredential;

use super::access::{Lookup, invalid, nonempty};
use api::text::{bare, credentials, read_text};
use archiver::Fault;

pub(super) struct Keys {
    /// `None` for keys from the environment or from a pipe.
    file: Option<PathBuf>,
    state: Mutex<State>,
}

struct State {
    current: Arc<AwsCredential>,
    rotated_at: Option<Instant>,
    is_file_invalid: bool,
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Keys")
    }
}

impl Keys {
    /// `None` only if there are no keys and the settings ask for the machine's credentials.
    pub(super) fn find(
        settings: &settings::Backup,
        env: Lookup<'_>,
    ) -> Result<Option<Self>, Fault> {
        let path = &settings.credentials;
        let found = if path.as_os_str().is_empty() { look_up(env) } else { Some(read(path)?) };
        if found.is_none() && !settings.instance_credentials {
            return Err(invalid(
                "no S3 credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, \
                 backup.credentials or backup.instance_credentials",
            ));
        }
        Ok(found.map(|keys| {
            let state = State { current: Arc::new(keys), rotated_at: None, is_file_invalid: false };
            Self { file: path.is_file().then(|| path.clone()), state: Mutex::new(state) }
        }))
    }

    /// Whether a request that began `within` this time may have been signed with older keys.
    pub(super) fn were_rotated(&self, within: Duration) -> bool {
        self.refreshed().rotated_at.is_some_and(|at| at.elapsed() < within)
    }

    /// The file may be missing or incomplete while it is replaced. Then the old keys remain.
    fn refreshed(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(found) = self.file.as_deref().map(read) else { return state };
        let was_invalid = std::mem::replace(&mut state.is_file_invalid, found.is_err());
        match found {
            Ok(keys) if keys != *state.current => {
                state.current = Arc::new(keys);
                state.rotated_at = Some(Instant::now());
                telemetry::log!(INFO, "S3 credentials reloaded");
            }
            Err(error) if !was_invalid => {
                telemetry::log!(WARN, %error, "S3 credentials not reloaded; using the previous ones");
            }
            Ok(_) | Err(_) => {}
        }
        state
    }
}

#[async_trait::async_trait]
impl CredentialProvider for Keys {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        Ok(Arc::clone(&self.refreshed().current))
    }
}

fn read(path: &Path) -> Result<AwsCredential, Fault> {
    let unreadable =
        |why: String| invalid(format!("cannot read the file in backup.credentials: {why}"));
    let bytes = std::fs::read(path).map_err(|error| unreadable(error.to_string()))?;
    let text = read_text(&bytes).map_err(|why| unreadable(why.to_string()))?;
    let in_file = |name: &str| {
        let mut found = credentials(&text).filter(|line| line.name.eq_ignore_ascii_case(name));
        let line = found.next().filter(|_| found.next().is_none())?;
        nonempty(line.value)
    };
    look_up(&in_file).ok_or_else(|| {
        invalid(
            "no S3 credentials: the file in backup.credentials needs one line \
             AWS_ACCESS_KEY_ID=... and one line AWS_SECRET_ACCESS_KEY=...",
        )
    })
}

fn look_up(lookup: Lookup<'_>) -> Option<AwsCredential> {
    let is_printable = |text: &String| text.chars().all(|c| c.is_ascii_graphic());
    let value = |name| nonempty(bare(&lookup(name)?)).filter(is_printable);
    Some(AwsCredential {
        key_id: value("AWS_ACCESS_KEY_ID")?,
        secret_key: value("AWS_SECRET_ACCESS_KEY")?,
        token: value("AWS_SESSION_TOKEN"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_needs_exactly_one_pair_of_keys_or_the_old_ones_remain() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let settings = settings::Backup { credentials: file.path().into(), ..Default::default() };
        let find = || Keys::find(&settings, &|_| Some("x".into()));
        let pair = "[default]\r\naws_access_key_id = id\r\nAWS_SECRET_ACCESS_KEY=\"hunter2\"\r\n";
        std::fs::write(&file, pair).unwrap();
        let keys = find().unwrap().unwrap();
        assert!(!format!("{keys:?}").contains("hunter2"));
        for text in ["", &pair.replace("hunter2", ""), &pair.repeat(2)] {
            std::fs::write(&file, text).unwrap();
            assert!(!find().unwrap_err().to_string().contains("hunter2"));
            assert_eq!(keys.refreshed().current.secret_key, "hunter2");
        }
        assert!(!keys.were_rotated(Duration::MAX));
        std::fs::write(&file, pair.replace("hunter2", "new")).unwrap();
        assert!(keys.were_rotated(Duration::MAX));
        assert_eq!(keys.refreshed().current.secret_key, "new");
    }
}
