//! Validates how a bucket is accessed. Each setting defaults to an environment variable.

use std::path::PathBuf;

use object_store::path::Path;
use reqwest::Url;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use super::keys::Keys;
use super::proxy::{Proxies, ProxyUse, ip_address};
use archiver::Fault;

/// Returns the value of a variable, unless it is empty.
pub(crate) type Lookup<'a> = &'a dyn Fn(&str) -> Option<String>;

#[derive(Debug)]
pub(crate) struct Access {
    pub(super) bucket: String,
    pub(super) prefix: Path,
    /// With `is_virtual_hosted`, its host stands for the bucket. `None` is Amazon S3.
    pub(super) endpoint: Option<Url>,
    pub(super) is_virtual_hosted: bool,
    pub(super) region: String,
    /// `None` if the operator asks for the machine's credentials.
    pub(super) keys: Option<Keys>,
    /// The value of the header `x-amz-server-side-encryption`.
    pub(super) encryption: Option<String>,
    pub(super) kms_key: Option<String>,
    pub(super) sends_checksums: bool,
    /// These are trusted in addition to the system's CAs.
    pub(super) authorities: Vec<CertificateDer<'static>>,
    pub(super) proxies: Proxies,
    pub(crate) proxy: Option<ProxyUse>,
}

pub(super) fn invalid(why: impl Into<String>) -> Fault {
    Fault::Config(why.into())
}

pub(crate) fn nonempty(text: &str) -> Option<String> {
    Some(text.trim().to_owned()).filter(|text| !text.is_empty())
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c))
}

impl Access {
    /// `location` is `BUCKET/PREFIX`. No error quotes a value, because it may be a misplaced secret.
    pub(crate) fn parse(
        location: &str,
        settings: &settings::Backup,
        env: Lookup<'_>,
    ) -> Result<Self, Fault> {
        let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
        let is_valid = is_name(bucket) && !location.contains(['?', '@']);
        let prefix = Path::parse(prefix).ok().filter(|_| is_valid).ok_or_else(|| {
            invalid("invalid S3 URL: use s3://BUCKET/PREFIX, without credentials or a query")
        })?;
        let keys = Keys::find(settings, env)?;
        let region = nonempty(&settings.region)
            .or_else(|| env("AWS_REGION"))
            .or_else(|| env("AWS_DEFAULT_REGION"))
            .unwrap_or_else(|| "us-east-1".into());
        if !is_name(&region) {
            return Err(invalid("invalid S3 region: use a name such as eu-west-1"));
        }
        let is_virtual_hosted = is_virtual_hosted(settings, env)?;
        let endpoint = nonempty(&settings.endpoint).or_else(|| env("AWS_ENDPOINT_URL"));
        let endpoint = endpoint.map(|it| parse_endpoint(&it, is_virtual_hosted.then_some(bucket)));
        let endpoint = endpoint.transpose()?;
        let proxies = Proxies::new(env);
        let subdomain = if is_virtual_hosted { format!("{bucket}.") } else { String::new() };
        let amazon = Url::parse(&format!("https://{subdomain}s3.{region}.amazonaws.com"));
        let target = endpoint.clone().or(amazon.ok());
        let proxy = target.as_ref().map_or(Ok(None), |url| proxies.route(url))?;
        let (encryption, kms_key) = encryption(settings, env, keys.is_none())?;
        let checksums = env("AWS_REQUEST_CHECKSUM_CALCULATION").unwrap_or_default();
        let mut access = Self {
            bucket: bucket.to_owned(),
            prefix,
            endpoint,
            is_virtual_hosted,
            region,
            keys,
            encryption,
            kms_key,
            sends_checksums: !checksums.eq_ignore_ascii_case("when_required"),
            authorities: Vec::new(),
            proxies,
            proxy: proxy.zip(target).map(|(proxy, target)| ProxyUse::new(&proxy, &target, env)),
        };
        if !settings.ca_bundle.as_os_str().is_empty() {
            access.authorities = authorities("backup.ca_bundle", settings.ca_bundle.clone())?;
        } else if let Some(path) = env("AWS_CA_BUNDLE").filter(|_| !access.is_plain_http()) {
            access.authorities = authorities("AWS_CA_BUNDLE", path.into())?;
        }
        Ok(access)
    }

    pub(super) fn is_plain_http(&self) -> bool {
        self.endpoint.as_ref().is_some_and(|url| url.scheme() == "http")
    }
}

fn is_virtual_hosted(settings: &settings::Backup, env: Lookup<'_>) -> Result<bool, Fault> {
    const NAME: &str = "AWS_VIRTUAL_HOSTED_STYLE_REQUEST";
    match env(NAME).unwrap_or_default().to_ascii_lowercase().as_str() {
        "true" | "1" | "on" | "yes" | "y" => Ok(true),
        "" | "false" | "0" | "off" | "no" | "n" => Ok(settings.virtual_hosted),
        _ => Err(invalid(format!("invalid {NAME}: use true or false"))),
    }
}

/// Puts `bucket` in front of the host, unless it is there already or the host is an IP address.
fn parse_endpoint(text: &str, bucket: Option<&str>) -> Result<Url, Fault> {
    let url = Url::parse(text)
        .ok()
        .filter(|url| matches!(url.scheme(), "http" | "https") && !text.contains(['@', '?', '#']));
    let why = "invalid S3 endpoint: use a URL such as https://s3.example.com, without credentials";
    let mut url = url.ok_or_else(|| invalid(why))?;
    let host = url.host_str().unwrap_or_default().to_owned();
    if let Some(bucket) = bucket
        && ip_address(&url).is_none()
        && !format!("{host}.").starts_with(&format!("{bucket}."))
    {
        let named = url.set_host(Some(&format!("{bucket}.{host}")));
        named.map_err(|_| invalid("the bucket's name is not valid in a host name"))?;
    }
    Ok(url)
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

fn authorities(setting: &str, path: PathBuf) -> Result<Vec<CertificateDer<'static>>, Fault> {
    let bytes = std::fs::read(path)
        .map_err(|error| invalid(format!("cannot read the file in {setting}: {error}")))?;
    let text = api::text::read_pem(&bytes)
        .map_err(|why| invalid(format!("the file in {setting} {why}")))?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    // A bundle may include old certificates that cannot be parsed.
    let mut found = found.unwrap_or_default();
    found.retain(|it| rustls::RootCertStore::empty().add(it.clone()).is_ok());
    if found.is_empty() {
        return Err(invalid(format!("the file in {setting} is not a PEM file of CA certificates")));
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(variables: &[(&str, &str)]) -> Result<Access, Fault> {
        let defaults = [
            ("AWS_ACCESS_KEY_ID", "id"),
            ("AWS_SECRET_ACCESS_KEY", "secret"),
            ("AWS_ENDPOINT_URL", "http://127.0.0.1:1"),
        ];
        let env =
            |name: &str| nonempty(variables.iter().chain(&defaults).find(|(it, _)| *it == name)?.1);
        Access::parse("b/p", &settings::Backup::default(), &env)
    }

    #[test]
    fn both_keys_are_required() {
        for name in ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"] {
            let error = parse(&[(name, "")]).unwrap_err();
            assert!(error.to_string().starts_with("no S3 credentials"), "{error}");
        }
    }

    #[test]
    fn a_virtual_host_names_the_bucket_once() {
        for (endpoint, expected) in [
            ("https://s3.test:9", "https://b.s3.test:9/"),
            ("https://b.s3.test", "https://b.s3.test/"),
            ("https://bs.test", "https://b.bs.test/"),
            ("http://[::1]:9", "http://[::1]:9/"),
        ] {
            let style = ("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", "TRUE");
            let access = parse(&[("AWS_ENDPOINT_URL", endpoint), style]).unwrap();
            assert_eq!(access.endpoint.unwrap().as_str(), expected);
        }
    }

    #[test]
    fn invalid_variables_are_rejected_without_being_quoted() {
        let remote = ("AWS_ENDPOINT_URL", "https://s3.test");
        for variables in [
            &[("AWS_DEFAULT_REGION", "hunter2/")][..],
            &[("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", "hunter2")],
            &[("AWS_SERVER_SIDE_ENCRYPTION", "hunter2")],
            &[("AWS_SERVER_SIDE_ENCRYPTION", "AES256"), ("AWS_SSE_KMS_KEY_ID", "hunter2")],
            &[remote, ("AWS_CA_BUNDLE", "hunter2")],
            &[remote, ("AWS_CA_BUNDLE", "Cargo.toml")],
            &[remote, ("HTTPS_PROXY", "socks5://id:hunter2@127.0.0.1:1")],
        ] {
            assert!(!parse(variables).unwrap_err().to_string().contains("hunter2"));
        }
    }

    #[test]
    fn the_proxy_advice_names_the_host_that_amazon_s3_is_reached_at() {
        for (style, host) in [("false", " s3.us-east-1."), ("true", " b.s3.us-east-1.")] {
            let access = parse(&[
                ("AWS_ENDPOINT_URL", ""),
                ("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", style),
                ("HTTPS_PROXY", "127.0.0.1:1"),
            ]);
            assert!(access.unwrap().proxy.unwrap().advice.contains(host));
        }
    }

    #[test]
    fn variables_that_do_not_apply_are_ignored() {
        parse(&[("AWS_CA_BUNDLE", "missing"), ("HTTP_PROXY", "socks5://127.0.0.1:1")]).unwrap();
    }
}
