//! Stores objects in an S3 bucket.

mod access;
mod failure;
mod keys;
mod proxy;
mod transport;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::aws::{AmazonS3, AmazonS3Builder, Checksum};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, RetryConfig};

use crate::limits::buffer_for;
pub(crate) use access::{Access, Lookup, nonempty};
use archiver::Fault;
use archiver::inventory::Listed;
use failure::{Failure, Kind, causes, root_cause};
use keys::Keys;
use proxy::ProxyUse;
use transport::Transport;

/// Requests are retried only briefly, because callers decide how long an outage may last.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
/// Uploads report their progress in steps of this size.
const UPLOAD_STEP: usize = 64 << 10;

/// The objects below one prefix of a bucket.
#[derive(Clone, Debug)]
pub(crate) struct Prefix {
    client: AmazonS3,
    transport: Transport,
    keys: Option<Arc<Keys>>,
    bucket: String,
    prefix: Path,
    proxy: Option<ProxyUse>,
}

impl Prefix {
    pub(crate) fn open(access: Access) -> Result<Self, Fault> {
        let failed = |why| Fault::Config(format!("cannot create the S3 client: {why}"));
        let transport = Transport::new(&access)?;
        let keys = access.keys.map(Arc::new);
        let mut builder = match keys.clone() {
            Some(keys) => AmazonS3Builder::new().with_credentials(keys),
            None => AmazonS3Builder::from_env(),
        };
        if let Some(endpoint) = access.endpoint {
            builder = builder.with_endpoint(endpoint.as_str().trim_end_matches('/'));
        }
        let encryption =
            [("server_side_encryption", access.encryption), ("sse_kms_key_id", access.kms_key)];
        for (key, value) in encryption {
            if let Some(value) = value {
                builder = builder.with_config(key.parse().map_err(failed)?, value);
            }
        }
        if access.sends_checksums {
            // A bucket with Object Lock rejects uploads without a checksum.
            builder = builder.with_checksum_algorithm(Checksum::SHA256);
        }
        let retry =
            RetryConfig { max_retries: 3, retry_timeout: RETRY_TIMEOUT, ..Default::default() };
        let client = builder
            .with_bucket_name(&access.bucket)
            .with_region(access.region)
            .with_virtual_hosted_style_request(access.is_virtual_hosted)
            .with_retry(retry)
            .with_http_connector(transport.clone())
            .build()
            .map_err(failed)?;
        let Access { bucket, prefix, proxy, .. } = access;
        Ok(Self { client, transport, keys, bucket, prefix, proxy })
    }

    pub(crate) fn below(&self, name: &str) -> Self {
        Self { prefix: self.path(name), ..self.clone() }
    }

    fn path(&self, name: &str) -> Path {
        self.prefix.parts().chain(name.split('/').map(Into::into)).collect()
    }

    pub(crate) async fn put(&self, name: &str, content: &Bytes) -> Result<(), Fault> {
        let steps = content.chunks(UPLOAD_STEP).map(|step| content.slice_ref(step));
        let stored = self.client.put(&self.path(name), steps.collect()).await;
        stored.map(drop).map_err(|error| self.failed("write to", &error))
    }

    pub(crate) async fn get(&self, name: &str) -> Result<Vec<u8>, Fault> {
        let failed = |error| match classify(&error) {
            (Kind::Missing, _) => Fault::Missing(name.into()),
            (Kind::ColdStorage, why) => {
                Fault::Corrupt { object: name.into(), why: format!("is in cold storage ({why})") }
            }
            (Kind::Transient | Kind::Permanent, _) => {
                self.failed(&format!("read {name} from"), &error)
            }
        };
        let found = self.client.get(&self.path(name)).await.map_err(failed)?;
        let mut content = buffer_for(name, found.meta.size)?;
        let mut chunks = found.into_stream();
        while let Some(chunk) = chunks.try_next().await.map_err(failed)? {
            content.extend_from_slice(&chunk);
        }
        Ok(content)
    }

    pub(crate) async fn list(
        &self,
        directory: &str,
        after: Option<&str>,
        listed: &mut Vec<Listed>,
    ) -> Result<(), Fault> {
        let directory = self.path(directory);
        let mut objects = match after {
            Some(after) => self.client.list_with_offset(Some(&directory), &self.path(after)),
            None => self.client.list(Some(&directory)),
        };
        while let Some(object) = objects.try_next().await.map_err(|it| self.failed("list", &it))? {
            let name: Path =
                object.location.prefix_match(&self.prefix).into_iter().flatten().collect();
            // Not every service implements `start-after`.
            if name.as_ref() > after.unwrap_or_default() {
                let stored_ms = object.last_modified.timestamp_millis().try_into().unwrap_or(0);
                listed.push(Listed { name: name.into(), bytes: object.size, stored_ms });
            }
        }
        Ok(())
    }

    pub(crate) fn has_responded(&self) -> bool {
        self.transport.has_responded()
    }

    pub(crate) async fn children(&self) -> Result<Vec<String>, Fault> {
        let found = self.client.list_with_delimiter(Some(&self.prefix)).await;
        let prefixes = found.map_err(|error| self.failed("list", &error))?.common_prefixes;
        Ok(prefixes.iter().filter_map(Path::filename).map(str::to_owned).collect())
    }

    pub(crate) async fn delete(&self, names: &[String]) -> Result<(), Fault> {
        let paths: Vec<_> = names.iter().map(|name| Ok(self.path(name))).collect();
        let mut results = self.client.delete_stream(stream::iter(paths).boxed());
        while let Some(result) = results.next().await {
            if let Some(error) = result.err().filter(|it| classify(it).0 != Kind::Missing) {
                return Err(self.failed("delete from", &error));
            }
        }
        Ok(())
    }

    fn failed(&self, verb: &str, error: &object_store::Error) -> Fault {
        let (kind, why) = classify(error);
        let request = format!("{verb} s3://{}/{}", self.bucket, self.prefix);
        let why = match &self.proxy {
            Some(ProxyUse { origin, advice }) => {
                format!("cannot {request} through the proxy {origin}: {why} ({advice})")
            }
            None => format!("cannot {request}: {why}"),
        };
        let has_new_keys = self.keys.as_ref().is_some_and(|it| it.were_rotated(RETRY_TIMEOUT));
        if kind == Kind::Transient || has_new_keys {
            Fault::Unavailable(why)
        } else {
            Fault::Denied(why)
        }
    }
}

fn classify(error: &object_store::Error) -> (Kind, String) {
    match causes(error).find_map(|it| it.downcast_ref::<Failure>()) {
        Some(failure) => (failure.kind, failure.text.clone()),
        // The response was not what S3 sends.
        None => (Kind::Permanent, format!("unexpected response: {}", root_cause(error))),
    }
}
