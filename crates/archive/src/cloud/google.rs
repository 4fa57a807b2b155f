//! The credentials and the client for Google Cloud Storage.

use object_store::gcp::{GoogleCloudStorageBuilder, ServiceAccountKey};
use serde_json::{Value, json};

use super::access::{Access, invalid};
use super::provider::{Client, Secret};
use super::transport::Transport;
use archive_engine::Fault;

pub(super) const ENDPOINT: &str = "https://storage.googleapis.com";
/// Without a key, `object_store` prefers this file to the metadata service.
pub(super) const GCLOUD_FILE_ADVICE: &str = "; remove \
    ~/.config/gcloud/application_default_credentials.json to use the machine's or pod's identity, \
    or set backup.credentials to a service account's JSON key";

/// Validates a service account's key. A parser's own errors could quote it.
/// `source` describes where the key is, and `setting` is the setting or variable that selects it.
pub(super) fn secret(json: &str, source: &str, setting: &str) -> Result<Secret, Fault> {
    let unusable = |why: &str| invalid(format!("invalid Google Cloud credentials: {source} {why}"));
    let file: Value = serde_json::from_str(json).unwrap_or_default();
    if file["type"].as_str().is_some_and(|it| it != "service_account") {
        return Err(unusable(&format!(
            "has an unsupported type; use a JSON key of the type service_account. On Compute \
             Engine or GKE, you can instead unset {setting}, which takes precedence over \
             backup.instance_credentials"
        )));
    }
    let fields = ["private_key", "private_key_id", "client_email"].map(|name| file[name].as_str());
    let [Some(key), Some(id), Some(email)] = fields else {
        return Err(unusable("is not a service account's JSON key"));
    };
    ServiceAccountKey::from_pem(key.as_bytes())
        .map_err(|_| unusable("has no valid RSA key in private_key"))?;
    let used = json!({"private_key": key, "private_key_id": id, "client_email": email});
    Ok(Secret::Google(used.to_string()))
}

pub(super) fn connect(
    access: &Access,
    secret: Option<&Secret>,
    transport: &Transport,
) -> object_store::Result<Client> {
    let mut builder = GoogleCloudStorageBuilder::new()
        .with_bucket_name(&access.bucket)
        .with_base_url(access.endpoint())
        .with_retry(transport.retries())
        .with_http_connector(transport.clone());
    if let Some(Secret::Google(key)) = secret {
        builder = builder.with_service_account_key(key);
    }
    Ok(Client { store: Box::new(builder.build()?), deleter: None })
}
