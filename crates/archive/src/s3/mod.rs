//! Stores objects in an S3 bucket.

mod failure;
mod transport;

use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::aws::{AmazonS3, AmazonS3Builder, Checksum};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, RetryConfig};

use crate::bucket::{Listed, buffer_for};
use crate::destination::{Credentials, S3};
use crate::error::Error;
use failure::{Failure, Kind, causes, quote};
use transport::Transport;

/// Uploads report their progress in steps of this size.
const UPLOAD_STEP: usize = 64 << 10;

/// The objects below one prefix of a bucket.
#[derive(Clone, Debug)]
pub(crate) struct Prefix {
    client: AmazonS3,
    transport: Transport,
    bucket: String,
    prefix: Path,
}

impl Prefix {
    pub(crate) fn open(s3: S3) -> Result<Self, Error> {
        let transport = Transport::new(&s3)?;
        let mut builder = match s3.credentials {
            Credentials::Keys { id, secret, token } => {
                let keys =
                    AmazonS3Builder::new().with_access_key_id(id).with_secret_access_key(secret);
                token.into_iter().fold(keys, AmazonS3Builder::with_token)
            }
            Credentials::Instance => AmazonS3Builder::from_env(),
        };
        if let Some(endpoint) = s3.endpoint {
            builder = builder.with_endpoint(endpoint);
        }
        if let Some(region) = s3.region {
            builder = builder.with_region(region);
        }
        // Callers decide how long an outage may last.
        let retry_timeout = Duration::from_secs(10);
        let client = builder
            .with_bucket_name(&s3.bucket)
            // A bucket with Object Lock rejects uploads without a checksum.
            .with_checksum_algorithm(Checksum::SHA256)
            .with_retry(RetryConfig { max_retries: 3, retry_timeout, ..RetryConfig::default() })
            .with_http_connector(transport.clone())
            .build()
            .map_err(|why| Error::Config(format!("cannot create the S3 client: {why}")))?;
        Ok(Self { client, transport, bucket: s3.bucket, prefix: s3.prefix })
    }

    pub(crate) fn below(&self, name: &str) -> Self {
        Self { prefix: self.path(name), ..self.clone() }
    }

    fn path(&self, name: &str) -> Path {
        self.prefix.parts().chain(name.split('/').map(Into::into)).collect()
    }

    pub(crate) async fn put(&self, name: &str, content: &Bytes) -> Result<(), Error> {
        let steps = content.chunks(UPLOAD_STEP).map(|step| content.slice_ref(step));
        let stored = self.client.put(&self.path(name), steps.collect()).await;
        stored.map(drop).map_err(|error| self.failed("write to", &error))
    }

    pub(crate) async fn get(&self, name: &str) -> Result<Vec<u8>, Error> {
        let failed = |error| match classify(&error) {
            (Kind::Missing, _) => Error::missing(name),
            (Kind::ColdStorage, why) => {
                Error::Corrupt { object: name.into(), why: format!("is in cold storage ({why})") }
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
    ) -> Result<(), Error> {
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

    pub(crate) async fn children(&self) -> Result<Vec<String>, Error> {
        let found = self.client.list_with_delimiter(Some(&self.prefix)).await;
        let prefixes = found.map_err(|error| self.failed("list", &error))?.common_prefixes;
        Ok(prefixes.iter().filter_map(Path::filename).map(str::to_owned).collect())
    }

    pub(crate) async fn delete(&self, names: &[String]) -> Result<(), Error> {
        let paths: Vec<_> = names.iter().map(|name| Ok(self.path(name))).collect();
        let mut results = self.client.delete_stream(stream::iter(paths).boxed());
        while let Some(result) = results.next().await {
            if let Some(error) = result.err().filter(|it| classify(it).0 != Kind::Missing) {
                return Err(self.failed("delete from", &error));
            }
        }
        Ok(())
    }

    fn failed(&self, verb: &str, error: &object_store::Error) -> Error {
        let (kind, why) = classify(error);
        let why = format!("cannot {verb} s3://{}/{}: {why}", self.bucket, self.prefix);
        if kind == Kind::Transient { Error::Unavailable(why) } else { Error::Denied(why) }
    }
}

fn classify(error: &object_store::Error) -> (Kind, String) {
    match causes(error).find_map(|it| it.downcast_ref::<Failure>()) {
        Some(failure) => (failure.kind, failure.text.clone()),
        // The response was not what S3 sends. The outer errors may quote a URL with a token.
        None => {
            let cause = causes(error).last().map(ToString::to_string).unwrap_or_default();
            (Kind::Permanent, quote(&cause, &[]))
        }
    }
}
