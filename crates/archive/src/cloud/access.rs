//! Validates how a bucket is accessed.

use std::path::PathBuf;

use object_store::path::Path;
use reqwest::Url;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use super::keys::Keys;
use super::provider::{Options, Provider};
use super::proxy::{Proxies, ProxyUse};
use super::{azure, google, s3};
use archive_engine::Fault;

/// Returns the value of a variable, unless it is empty.
pub(crate) type Lookup<'a> = &'a dyn Fn(&str) -> Option<String>;

#[derive(Debug)]
pub(crate) struct Access {
    pub(crate) provider: Provider,
    /// The archive's URL without the prefix.
    pub(super) root: String,
    /// Azure calls it a container.
    pub(super) bucket: String,
    pub(super) prefix: Path,
    endpoint: Url,
    pub(super) has_custom_endpoint: bool,
    pub(super) options: Options,
    /// `None` if the operator asks for the machine's credentials.
    pub(super) keys: Option<Keys>,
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

pub(super) fn is_name(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c))
}

impl Access {
    /// No error quotes a value, because it may be a misplaced secret.
    pub(crate) fn parse(
        url: &str,
        settings: &settings::Backup,
        env: Lookup<'_>,
    ) -> Result<Self, Fault> {
        let (provider, location) = Provider::of_url(url).ok_or_else(|| {
            invalid(
                "unsupported archive URL: use s3://BUCKET/PREFIX, az://ACCOUNT/CONTAINER/PREFIX, \
                 gs://BUCKET/PREFIX or a directory",
            )
        })?;
        let malformed = || {
            let (name, form) = (provider.name(), provider.url_form());
            invalid(format!("invalid {name} URL: use {form}, without credentials or a query"))
        };
        let (account, path) = match provider {
            Provider::Azure => location.split_once('/').ok_or_else(malformed)?,
            Provider::S3 | Provider::Google => ("", location),
        };
        let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
        let root = url[..url.len() - prefix.len()].trim_end_matches('/').to_owned();
        // The portal shows a SAS token without its question mark.
        let has_token = provider == Provider::Azure && location.contains("sig=");
        let is_valid = is_name(bucket) && !location.contains(['?', '@']) && !has_token;
        let prefix = Path::parse(prefix).ok().filter(|_| is_valid).ok_or_else(malformed)?;
        let keys = Keys::find(provider, settings, env)?;
        let (default, options) = match provider {
            Provider::S3 => {
                let options = s3::Options::parse(settings, env, keys.is_some())?;
                (options.amazon_endpoint(), Options::S3(options))
            }
            Provider::Azure => {
                let options = azure::Options::parse(account, env, keys.is_some())?;
                (format!("https://{account}.blob.core.windows.net"), Options::Azure(options))
            }
            Provider::Google => (google::ENDPOINT.to_owned(), Options::Google),
        };
        let custom = custom_endpoint(provider, settings, env)?;
        let has_custom_endpoint = custom.is_some();
        let mut endpoint = custom.or_else(|| http_url(&default)).ok_or_else(malformed)?;
        if let Options::S3(options) = &options {
            options.name_bucket(&mut endpoint, bucket)?;
        }
        let proxies = Proxies::new(env);
        let proxy = proxies.route(&endpoint)?.map(|proxy| ProxyUse::new(&proxy, &endpoint, env));
        let mut access = Self {
            provider,
            root,
            bucket: bucket.to_owned(),
            prefix,
            endpoint,
            has_custom_endpoint,
            options,
            keys,
            authorities: Vec::new(),
            proxies,
            proxy,
        };
        if !settings.ca_bundle.as_os_str().is_empty() {
            access.authorities = authorities("backup.ca_bundle", settings.ca_bundle.clone())?;
        } else if let Some(path) = env("AWS_CA_BUNDLE").filter(|_| !access.is_plain_http()) {
            access.authorities = authorities("AWS_CA_BUNDLE", path.into())?;
        }
        Ok(access)
    }

    pub(super) fn is_plain_http(&self) -> bool {
        self.endpoint.scheme() == "http"
    }

    /// Where requests go, without a trailing slash.
    pub(super) fn endpoint(&self) -> &str {
        self.endpoint.as_str().trim_end_matches('/')
    }
}

pub(super) fn http_url(text: &str) -> Option<Url> {
    Url::parse(text)
        .ok()
        .filter(|url| matches!(url.scheme(), "http" | "https") && !text.contains(['@', '?', '#']))
}

fn custom_endpoint(
    provider: Provider,
    settings: &settings::Backup,
    env: Lookup<'_>,
) -> Result<Option<Url>, Fault> {
    let (inherited, example) = match provider {
        Provider::S3 => (env("AWS_ENDPOINT_URL"), "https://s3.example.com"),
        Provider::Azure => (None, "https://ACCOUNT.blob.core.windows.net"),
        Provider::Google => (None, google::ENDPOINT),
    };
    let name = provider.name();
    let why = format!("invalid {name} endpoint: use a URL such as {example}, without credentials");
    let text = nonempty(&settings.endpoint).or(inherited);
    text.map(|text| http_url(&text).ok_or_else(|| invalid(why))).transpose()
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

/// These tests only parse. They build no client.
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
        Access::parse("s3://b/p", &settings::Backup::default(), &env)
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
            assert_eq!(access.endpoint.as_str(), expected);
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
    fn the_other_clouds_ignore_the_endpoint_variable_of_s3() {
        let settings = settings::Backup { instance_credentials: true, ..Default::default() };
        let env = |name: &str| (name == "AWS_ENDPOINT_URL").then(|| "http://127.0.0.1:1".into());
        for (root, endpoint) in [
            ("az://shop/b", "https://shop.blob.core.windows.net"),
            ("gs://b", "https://storage.googleapis.com"),
        ] {
            for (path, prefix) in [("", ""), ("/", ""), ("/p/q/", "p/q")] {
                let it = Access::parse(&format!("{root}{path}"), &settings, &env).unwrap();
                assert_eq!(
                    [it.endpoint(), &it.root, &it.bucket, it.prefix.as_ref()],
                    [endpoint, root, "b", prefix]
                );
            }
        }
    }

    #[test]
    fn variables_that_do_not_apply_are_ignored() {
        parse(&[("AWS_CA_BUNDLE", "missing"), ("HTTP_PROXY", "socks5://127.0.0.1:1")]).unwrap();
    }
}
