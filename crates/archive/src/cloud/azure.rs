//! The credentials and the client for Azure Blob Storage.

use object_store::azure::{
    AzureAccessKey, AzureAuthorizer, AzureConfigKey as Key, AzureCredentialProvider,
    MicrosoftAzureBuilder, split_sas,
};
use object_store::client::{HttpErrorKind, HttpRequest, HttpRequestBody, HttpService};
use object_store::path::Path;
use reqwest::{Method, Url};

use super::access::{Access, Lookup, http_url, invalid, nonempty};
use super::provider::{Client, Secret};
use super::transport::Transport;
use api::moment::parse_zoned;
use api::text::bare;
use archive_engine::Fault;

/// Azure's CLI uses the first name, and other backup tools the others.
const KEY_VARIABLES: [&str; 3] =
    ["AZURE_STORAGE_KEY", "AZURE_STORAGE_ACCOUNT_KEY", "AZURE_STORAGE_ACCESS_KEY"];

/// The client's options for one way to authenticate.
#[derive(PartialEq, Eq)]
pub(super) struct Login(Vec<(Key, String)>);

impl Login {
    pub(super) fn find(lookup: Lookup<'_>) -> Result<Option<Self>, Fault> {
        let value = |name: &str| nonempty(bare(&lookup(name)?));
        let unusable = |why| Err(invalid(format!("invalid Azure credentials: {why}")));
        let key = KEY_VARIABLES.into_iter().find_map(value);
        let options = match (key, value("AZURE_STORAGE_SAS_TOKEN"), value("AZURE_CLIENT_SECRET")) {
            (Some(_), Some(_), _) => {
                return unusable("set an account key or a SAS token, not both");
            }
            (Some(key), ..) if AzureAccessKey::try_new(&key).is_err() => {
                return unusable("the account key is not base64; use only the value of AccountKey");
            }
            (Some(key), ..) => vec![(Key::AccessKey, key)],
            (_, Some(token), _) if !is_sas(&token) => {
                return unusable("the SAS token must be a URL's query, such as sv=...&sig=...");
            }
            (_, Some(token), _) => vec![(Key::SasKey, token)],
            (.., Some(secret)) => {
                application("AZURE_CLIENT_SECRET", (Key::ClientSecret, secret), &value)?
            }
            (None, None, None) => return Ok(None),
        };
        Ok(Some(Self(options)))
    }

    pub(super) fn is_application(&self) -> bool {
        self.0.iter().any(|(key, _)| *key == Key::ClientSecret)
    }

    /// A token expires at `se`, or with its user delegation key at `ske`. It may have neither if
    /// it refers to a stored access policy.
    pub(super) fn sas_expires_ms(&self) -> Option<u64> {
        let (_, token) = self.0.iter().find(|(key, _)| *key == Key::SasKey)?;
        let parse = |time: &str| parse_zoned(time).or_else(|_| parse_zoned(&format!("{time}Z")));
        let pairs = split_sas(token).ok()?;
        let times = pairs.iter().filter(|(name, _)| name == "se" || name == "ske");
        times.filter_map(|(_, time)| parse(time).ok()).min()
    }
}

fn is_sas(token: &str) -> bool {
    let pairs = split_sas(token).unwrap_or_default();
    !token.contains("://") && pairs.iter().any(|(name, value)| name == "sig" && !value.is_empty())
}

/// The options of an Entra ID application, whose `proof` is from `variable`. If one were missing,
/// `object_store` would fall back to the metadata service.
fn application(
    variable: &str,
    proof: (Key, String),
    lookup: Lookup<'_>,
) -> Result<Vec<(Key, String)>, Fault> {
    let (client, tenant) = lookup("AZURE_CLIENT_ID")
        .zip(lookup("AZURE_TENANT_ID"))
        .ok_or_else(|| invalid(format!("{variable} needs AZURE_CLIENT_ID and AZURE_TENANT_ID")))?;
    Ok(vec![proof, (Key::ClientId, client), (Key::AuthorityId, tenant)])
}

#[derive(Debug)]
pub(super) struct Options {
    account: String,
    /// Where tokens come from. These are not secrets.
    identity: Vec<(Key, String)>,
}

impl Options {
    pub(super) fn parse(account: &str, env: Lookup<'_>, has_keys: bool) -> Result<Self, Fault> {
        const TOKEN_FILE: &str = "AZURE_FEDERATED_TOKEN_FILE";
        let is_plain = account.bytes().all(|it| it.is_ascii_lowercase() || it.is_ascii_digit());
        if !is_plain || !(3..=24).contains(&account.len()) {
            return Err(invalid(
                "invalid Azure URL: use az://ACCOUNT/CONTAINER/PREFIX, where the storage account \
                 has 3 to 24 lowercase letters and digits",
            ));
        }
        let mut identity = match env(TOKEN_FILE) {
            _ if has_keys => Vec::new(),
            Some(file) => application(TOKEN_FILE, (Key::FederatedTokenFile, file), env)?,
            None => env("AZURE_CLIENT_ID").map(|id| (Key::ClientId, id)).into_iter().collect(),
        };
        for (key, name) in
            [(Key::AuthorityHost, "AZURE_AUTHORITY_HOST"), (Key::MsiEndpoint, "IDENTITY_ENDPOINT")]
        {
            if let Some(text) = env(name) {
                let why = || invalid(format!("invalid {name}: use an http:// or https:// URL"));
                let url = http_url(&text).ok_or_else(why)?;
                // AKS ends the authority with a slash, and `object_store` adds another.
                identity.push((key, url.as_str().trim_end_matches('/').to_owned()));
            }
        }
        Ok(Self { account: account.to_owned(), identity })
    }

    pub(super) fn connect(
        &self,
        access: &Access,
        secret: Option<&Secret>,
        transport: &Transport,
    ) -> object_store::Result<Client> {
        let mut builder = MicrosoftAzureBuilder::new()
            .with_account(&self.account)
            .with_container_name(&access.bucket)
            .with_endpoint(access.endpoint().to_owned())
            .with_retry(transport.retries())
            .with_http_connector(transport.clone());
        let login = if let Some(Secret::Azure(login)) = secret { &login.0[..] } else { &[] };
        for (key, value) in self.identity.iter().chain(login) {
            builder = builder.with_config(*key, value);
        }
        let store = builder.build()?;
        let deleter = Deleter {
            container: format!("{}/{}", access.endpoint(), access.bucket)
                .parse()
                .map_err(failed)?,
            account: self.account.clone(),
            credentials: store.credentials().clone(),
            transport: transport.clone(),
        };
        Ok(Client { store: Box::new(store), deleter: Some(deleter) })
    }
}

/// Deletes single blobs. `object_store` sends only batches, and it drops their
/// error codes that tell throttling from an immutability policy.
pub(super) struct Deleter {
    container: Url,
    account: String,
    credentials: AzureCredentialProvider,
    transport: Transport,
}

impl Deleter {
    pub(super) async fn delete(&self, path: Path) -> object_store::Result<Path> {
        let mut url = self.container.clone();
        url.path_segments_mut().expect("an HTTP URL has a path").extend(path.parts());
        let mut request = HttpRequest::new(HttpRequestBody::empty());
        *request.method_mut() = Method::DELETE;
        *request.uri_mut() = url.as_str().parse().map_err(failed)?;
        let credential = self.credentials.get_credential().await?;
        AzureAuthorizer::new(&credential, &self.account).try_authorize(&mut request)?;
        let (retries, begun) = (self.transport.retries(), std::time::Instant::now());
        let mut pauses =
            (0..retries.max_retries).map(|it| retries.backoff.init_backoff * (1 << it));
        while let Err(error) = self.transport.call(request.clone()).await {
            let is_retried =
                error.kind() == HttpErrorKind::Request && begun.elapsed() < retries.retry_timeout;
            let pause = pauses.next().filter(|_| is_retried).ok_or_else(|| failed(error))?;
            tokio::time::sleep(pause).await;
        }
        Ok(path)
    }
}

fn failed(error: impl std::error::Error + Send + Sync + 'static) -> object_store::Error {
    object_store::Error::Generic { store: "Azure", source: Box::new(error) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sas_token_expires_at_its_earliest_limit_in_any_of_azures_formats() {
        let expiry =
            |fields: &str| Login(vec![(Key::SasKey, format!("?{fields}&sig=x"))]).sas_expires_ms();
        for fields in [
            "se=2030-01-01",
            "se=2030-01-01T00:00Z",
            "se=2030-01-01T00%3A00%3A00.0000000Z",
            "se=2030-01-01T01:00:00%2B01:00",
            "st=2029-01-01&se=2031-01-01&ske=2030-01-01T00:00:00Z",
        ] {
            assert_eq!(expiry(fields), Some(1_893_456_000_000), "{fields}");
        }
        assert_eq!(expiry("si=policy"), None);
        assert_eq!(expiry("se=never"), None);
    }
}
