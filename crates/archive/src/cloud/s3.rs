//! The settings and the client for S3. Each setting defaults to an environment variable.

use std::sync::Arc;

use object_store::StaticCredentialProvider;
use object_store::aws::{AmazonS3Builder, AwsCredential, Checksum};
use reqwest::Url;

use super::access::{Access, Lookup, invalid, is_name, nonempty};
use super::provider::{Client, Secret};
use super::proxy::ip_address;
use super::transport::Transport;
use api::text::bare;
use archive_engine::Fault;

#[derive(Debug)]
pub(super) struct Options {
    is_virtual_hosted: bool,
    region: String,
    /// The value of the header `x-amz-server-side-encryption`.
    encryption: Option<String>,
    kms_key: Option<String>,
    sends_checksums: bool,
}

impl Options {
    pub(super) fn parse(
        settings: &settings::Backup,
        env: Lookup<'_>,
        has_keys: bool,
    ) -> Result<Self, Fault> {
        let region = nonempty(&settings.region)
            .or_else(|| env("AWS_REGION"))
            .or_else(|| env("AWS_DEFAULT_REGION"))
            .unwrap_or_else(|| "us-east-1".into());
        if !is_name(&region) {
            return Err(invalid("invalid S3 region: use a name such as eu-west-1"));
        }
        let is_virtual_hosted = is_virtual_hosted(settings, env)?;
        let (encryption, kms_key) = encryption(settings, env, !has_keys)?;
        let checksums = env("AWS_REQUEST_CHECKSUM_CALCULATION").unwrap_or_default();
        let sends_checksums = !checksums.eq_ignore_ascii_case("when_required");
        Ok(Self { is_virtual_hosted, region, encryption, kms_key, sends_checksums })
    }

    pub(super) fn amazon_endpoint(&self) -> String {
        format!("https://s3.{}.amazonaws.com", self.region)
    }

    /// For virtual hosts, puts `bucket` in front of the host, unless it is there already or the
    /// host is an IP address.
    pub(super) fn name_bucket(&self, url: &mut Url, bucket: &str) -> Result<(), Fault> {
        let host = url.host_str().unwrap_or_default().to_owned();
        if self.is_virtual_hosted
            && ip_address(url).is_none()
            && !format!("{host}.").starts_with(&format!("{bucket}."))
        {
            let named = url.set_host(Some(&format!("{bucket}.{host}")));
            named.map_err(|_| invalid("the bucket's name is not valid in a host name"))?;
        }
        Ok(())
    }

    pub(super) fn connect(
        &self,
        access: &Access,
        secret: Option<&Secret>,
        transport: &Transport,
    ) -> object_store::Result<Client> {
        let mut builder = if let Some(Secret::S3 { key_id, secret_key, token }) = secret {
            let keys = AwsCredential {
                key_id: key_id.clone(),
                secret_key: secret_key.clone(),
                token: token.clone(),
            };
            AmazonS3Builder::new().with_credentials(Arc::new(StaticCredentialProvider::new(keys)))
        } else {
            AmazonS3Builder::from_env()
        };
        if access.has_custom_endpoint {
            builder = builder.with_endpoint(access.endpoint());
        }
        let encryption =
            [("server_side_encryption", &self.encryption), ("sse_kms_key_id", &self.kms_key)];
        for (key, value) in encryption {
            if let Some(value) = value {
                builder = builder.with_config(key.parse()?, value);
            }
        }
        if self.sends_checksums {
            // A bucket with Object Lock rejects uploads without a checksum.
            builder = builder.with_checksum_algorithm(Checksum::SHA256);
        }
        let store = builder
            .with_bucket_name(&access.bucket)
            .with_region(&self.region)
            .with_virtual_hosted_style_request(self.is_virtual_hosted)
            .with_retry(transport.retries())
            .with_http_connector(transport.clone())
            .build()?;
        Ok(Client { store: Box::new(store), deleter: None })
    }
}

pub(super) fn secret(lookup: Lookup<'_>) -> Option<Secret> {
    let is_printable = |text: &String| text.chars().all(|c| c.is_ascii_graphic());
    let value = |name| nonempty(bare(&lookup(name)?)).filter(is_printable);
    Some(Secret::S3 {
        key_id: value("AWS_ACCESS_KEY_ID")?,
        secret_key: value("AWS_SECRET_ACCESS_KEY")?,
        token: value("AWS_SESSION_TOKEN"),
    })
}

fn is_virtual_hosted(settings: &settings::Backup, env: Lookup<'_>) -> Result<bool, Fault> {
    const NAME: &str = "AWS_VIRTUAL_HOSTED_STYLE_REQUEST";
    match env(NAME).unwrap_or_default().to_ascii_lowercase().as_str() {
        "true" | "1" | "on" | "yes" | "y" => Ok(true),
        "" | "false" | "0" | "off" | "no" | "n" => Ok(settings.virtual_hosted),
        _ => Err(invalid(format!("invalid {NAME}: use true or false"))),
    }
}

/// The kind of server-side encryption, and its KMS key.
fn encryption(
    settings: &settings::Backup,
    env: Lookup<'_>,
    has_instance_credentials: bool,
) -> Result<(Option<String>, Option<String>), Fault> {
    let key = nonempty(&settings.kms_key_id).or_else(|| env("AWS_SSE_KMS_KEY_ID"));
    if key.as_ref().is_some_and(|key| !key.chars().all(|c| c.is_ascii_graphic())) {
        return Err(invalid("invalid KMS key: use its ID, alias or ARN"));
    }
    let kind = nonempty(&settings.server_side_encryption)
        .or_else(|| env("AWS_SERVER_SIDE_ENCRYPTION"))
        .or_else(|| key.as_ref().map(|_| "aws:kms".into()));
    match (kind.as_deref(), &key) {
        (None | Some("AES256"), None) | (Some("aws:kms" | "aws:kms:dsse"), _) => Ok((kind, key)),
        // With these credentials `object_store` reads the environment itself, as in version 0.3.0.
        (Some("sse-c"), None) if has_instance_credentials => Ok((kind, key)),
        _ => Err(invalid(
            "invalid server-side encryption: use aws:kms or aws:kms:dsse, or AES256 without a KMS key",
        )),
    }
}
