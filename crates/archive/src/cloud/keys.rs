//! A bucket's keys. Their file is read for each operation, so rotating them needs no signal.

use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::access::{Lookup, invalid};
use super::provider::{Provider, Secret};
use api::text::read_text;
use archive_engine::Fault;

const GOOGLE_FILE: &str = "GOOGLE_APPLICATION_CREDENTIALS";

struct KeyFile {
    provider: Provider,
    path: PathBuf,
    /// The setting or variable that names the file.
    origin: &'static str,
}

pub(super) struct Keys {
    /// `None` for keys from the environment or from a pipe.
    file: Option<KeyFile>,
    state: Mutex<State>,
}

struct State {
    current: Arc<Secret>,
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
        provider: Provider,
        settings: &settings::Backup,
        env: Lookup<'_>,
    ) -> Result<Option<Self>, Fault> {
        let file = if settings.credentials.as_os_str().is_empty() {
            let path = env(GOOGLE_FILE).filter(|_| provider == Provider::Google);
            path.map(|path| KeyFile { provider, path: path.into(), origin: GOOGLE_FILE })
        } else {
            Some(KeyFile {
                provider,
                path: settings.credentials.clone(),
                origin: "backup.credentials",
            })
        };
        let found = match &file {
            Some(file) => Some(file.read()?),
            None => provider.secret_in_variables(env)?,
        };
        if found.is_none() && !settings.instance_credentials {
            return Err(invalid(format!(
                "no {} credentials: set {}, backup.credentials or backup.instance_credentials",
                provider.name(),
                provider.key_variables()
            )));
        }
        Ok(found.map(|keys| {
            let state = State { current: Arc::new(keys), rotated_at: None, is_file_invalid: false };
            Self { file: file.filter(|it| it.path.is_file()), state: Mutex::new(state) }
        }))
    }

    pub(super) fn current(&self) -> Arc<Secret> {
        Arc::clone(&self.refreshed().current)
    }

    /// Whether a request that began `within` this time may have been signed with older keys.
    pub(super) fn were_rotated(&self, within: Duration) -> bool {
        self.refreshed().rotated_at.is_some_and(|at| at.elapsed() < within)
    }

    /// The file may be missing or incomplete while it is replaced. Then the old keys remain.
    fn refreshed(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(file) = &self.file else { return state };
        let (found, name) = (file.read(), file.provider.name());
        let was_invalid = std::mem::replace(&mut state.is_file_invalid, found.is_err());
        match found {
            Ok(keys) if keys != *state.current => {
                state.current = Arc::new(keys);
                state.rotated_at = Some(Instant::now());
                telemetry::log!(INFO, "{name} credentials reloaded");
            }
            Err(error) if !was_invalid => {
                telemetry::log!(WARN, %error, "{name} credentials not reloaded; using the previous ones");
            }
            Ok(_) | Err(_) => {}
        }
        state
    }
}

impl KeyFile {
    fn read(&self) -> Result<Secret, Fault> {
        let source = format!("the file in {}", self.origin);
        let unreadable = |why: String| invalid(format!("cannot read {source}: {why}"));
        let bytes = std::fs::read(&self.path).map_err(|error| unreadable(error.to_string()))?;
        let text = read_text(&bytes).map_err(|why| unreadable(why.to_string()))?;
        self.provider.secret_in_file(&text, &source, self.origin)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_needs_exactly_one_pair_of_keys_or_the_old_ones_remain() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let settings = settings::Backup { credentials: file.path().into(), ..Default::default() };
        let find = || Keys::find(Provider::S3, &settings, &|_| Some("x".into()));
        let pair = "[default]\r\naws_access_key_id = id\r\nAWS_SECRET_ACCESS_KEY=\"hunter2\"\r\n";
        std::fs::write(&file, pair).unwrap();
        let keys = find().unwrap().unwrap();
        assert!(!format!("{keys:?}").contains("hunter2"));
        let has = |it: &str| matches!(&*keys.current(), Secret::S3 { secret_key, .. } if secret_key == it);
        for text in ["", &pair.replace("hunter2", ""), &pair.repeat(2)] {
            std::fs::write(&file, text).unwrap();
            assert!(!find().unwrap_err().to_string().contains("hunter2"));
            assert!(has("hunter2"));
        }
        assert!(!keys.were_rotated(Duration::MAX));
        std::fs::write(&file, pair.replace("hunter2", "new")).unwrap();
        assert!(keys.were_rotated(Duration::MAX));
        assert!(has("new"));
    }
}
