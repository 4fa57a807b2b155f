//! Keeps a client that has the current keys.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use super::access::Access;
use super::google;
use super::keys::Keys;
use super::provider::{Client, Options, Secret};
use super::transport::Transport;
use archiver::Fault;

pub(super) struct Connection {
    pub(super) access: Access,
    /// Its pool outlasts a change of the keys.
    pub(super) transport: Transport,
    current: Mutex<(Option<Arc<Secret>>, Arc<Client>)>,
}

/// The clients of `object_store` would print their keys.
impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.access.fmt(f)
    }
}

impl Connection {
    pub(super) fn new(access: Access) -> Result<Self, Fault> {
        let transport = Transport::new(&access)?;
        let secret = access.keys.as_ref().map(Keys::current);
        let client = connect(&access, secret.as_deref(), &transport)?;
        Ok(Self { access, transport, current: Mutex::new((secret, client)) })
    }

    pub(super) fn client(&self) -> Result<Arc<Client>, Fault> {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        let secret = self.access.keys.as_ref().map(Keys::current);
        if secret != current.0 {
            let client = connect(&self.access, secret.as_deref(), &self.transport)?;
            *current = (secret, client);
        }
        Ok(Arc::clone(&current.1))
    }
}

/// Without a secret, the client uses the machine's or pod's identity.
fn connect(
    access: &Access,
    secret: Option<&Secret>,
    transport: &Transport,
) -> Result<Arc<Client>, Fault> {
    let client = match &access.options {
        Options::S3(options) => options.connect(access, secret, transport),
        Options::Azure(options) => options.connect(access, secret, transport),
        Options::Google => google::connect(access, secret, transport),
    };
    let name = access.provider.name();
    client
        .map(Arc::new)
        .map_err(|why| Fault::Config(format!("cannot create the {name} client: {why}")))
}
