//! Stores objects in S3, Azure Blob Storage or Google Cloud Storage.

mod access;
mod azure;
mod connection;
mod failure;
mod google;
mod keys;
mod provider;
mod proxy;
mod s3;
mod transport;

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::list::PaginatedListOptions;
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStoreExt, PutMode, PutPayload};

use crate::limits::{Purpose, buffer_for};
pub(crate) use access::{Access, Lookup, nonempty};
use archive_engine::Fault;
use archive_engine::inventory::Listed;
use connection::Connection;
use failure::{Failure, Kind, causes, root_cause};
pub(crate) use provider::Provider;
use proxy::ProxyUse;
use transport::RETRY_TIMEOUT;

/// Uploads report their progress in steps of this size.
const UPLOAD_STEP: usize = 64 << 10;
const CONCURRENT_DELETES: usize = 16;
/// The smallest page of a limited listing. It has room for foreign objects, and reveals a service
/// that lists in no order.
const PAGE_MIN: usize = 16;
/// The largest page that all providers support.
const PAGE_MAX: usize = 1000;

/// The objects below one prefix of a bucket.
#[derive(Clone, Debug)]
pub(crate) struct Prefix {
    connection: Arc<Connection>,
    prefix: Path,
}

impl Prefix {
    pub(crate) fn open(access: Access) -> Result<Self, Fault> {
        let prefix = access.prefix.clone();
        let connection = Connection::new(Arc::new(access), Purpose::Backups)?;
        Ok(Self { prefix, connection: Arc::new(connection) })
    }

    /// The same objects, through a separate client and connection pool.
    pub(crate) fn for_witness(&self) -> Result<Self, Fault> {
        let connection = Connection::new(Arc::clone(&self.connection.access), Purpose::Witness)?;
        Ok(Self { prefix: self.prefix.clone(), connection: Arc::new(connection) })
    }

    pub(crate) fn below(&self, name: &str) -> Self {
        Self { prefix: self.path(name), ..self.clone() }
    }

    pub(crate) fn parent(&self) -> Self {
        Self { prefix: self.prefix.parent().unwrap_or_default(), ..self.clone() }
    }

    fn path(&self, name: &str) -> Path {
        self.prefix.parts().chain(name.split('/').map(Into::into)).collect()
    }

    /// The reverse of [`Self::path`].
    fn name(&self, object: &ObjectMeta) -> Path {
        object.location.prefix_match(&self.prefix).into_iter().flatten().collect()
    }

    /// A write-once bucket rejects the retry of an upload whose response was lost. Its error may be
    /// that of any missing permission, so only the stored content shows whether the upload is done.
    pub(crate) async fn put(&self, name: &str, content: &Bytes) -> Result<(), Fault> {
        let stored = self.connection.client()?.store.put(&self.path(name), steps(content)).await;
        let Err(error) = stored else { return Ok(()) };
        let fault = self.failed("write to", &error);
        if !matches!(classify(&error).0, Kind::Permanent | Kind::Exists) {
            return Err(fault);
        }
        match self.get(name).await {
            Ok(existing) if *content == existing => Ok(()),
            Ok(_) => Err(Fault::corrupt(name, format!("it cannot be replaced: {fault}"))),
            Err(_) => Err(fault),
        }
    }

    /// Returns `false` if the object exists.
    pub(crate) async fn try_put_new(&self, name: &str, content: &Bytes) -> Result<bool, Fault> {
        let client = self.connection.client()?;
        let path = self.path(name);
        match client.store.put_opts(&path, steps(content), PutMode::Create.into()).await {
            Ok(_) => Ok(true),
            Err(error) if classify(&error).0 == Kind::Exists => Ok(false),
            Err(error) => Err(self.failed("write to", &error)),
        }
    }

    pub(crate) async fn get(&self, name: &str) -> Result<Vec<u8>, Fault> {
        let failed = |error| match classify(&error) {
            (Kind::Missing, _) => Fault::Missing(name.into()),
            (Kind::ColdStorage, why) => {
                Fault::Corrupt { object: name.into(), why: format!("is in cold storage ({why})") }
            }
            (Kind::Transient | Kind::Permanent | Kind::Unauthenticated | Kind::Exists, _) => {
                self.failed(&format!("read {name} from"), &error)
            }
        };
        let found = self.connection.client()?.store.get(&self.path(name)).await.map_err(failed)?;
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
        let client = self.connection.client()?;
        let mut objects = match after {
            Some(after) => client.store.list_with_offset(Some(&directory), &self.path(after)),
            None => client.store.list(Some(&directory)),
        };
        while let Some(object) = objects.try_next().await.map_err(|it| self.failed("list", &it))? {
            let name = self.name(&object);
            // Not every service implements the offset.
            if name.as_ref() > after.unwrap_or_default() {
                let stored_ms = object.last_modified.timestamp_millis().try_into().unwrap_or(0);
                listed.push(Listed { name: name.into(), bytes: object.size, stored_ms });
            }
        }
        Ok(())
    }

    /// The names below `directory` that `parse` accepts. It stops after the page that brings their
    /// number to `wanted`.
    pub(crate) async fn names<T: Ord>(
        &self,
        directory: &str,
        wanted: usize,
        parse: fn(&str) -> Option<T>,
    ) -> Result<Vec<T>, Fault> {
        let client = self.connection.client()?;
        let prefix = format!("{}/", self.path(directory));
        let max_keys = Some(wanted.clamp(PAGE_MIN, PAGE_MAX));
        let mut names = Vec::new();
        let mut page_token = None;
        loop {
            let options = PaginatedListOptions { max_keys, page_token, ..Default::default() };
            let page = client.store.list_paginated(Some(&prefix), options).await;
            let page = page.map_err(|error| self.failed("list", &error))?;
            names.extend(page.result.objects.iter().filter_map(|it| parse(self.name(it).as_ref())));
            // Azure ends a listing with an empty token.
            page_token = page.page_token.filter(|token| !token.is_empty());
            if page_token.is_none() {
                return Ok(names);
            }
            if names.len() >= wanted {
                break;
            }
        }
        if !names.is_sorted() {
            let root = &self.connection.access.root;
            return Err(Fault::Denied(format!("{root} does not list its objects in order")));
        }
        Ok(names)
    }

    pub(crate) fn has_responded(&self) -> bool {
        self.connection.transport.has_responded()
    }

    pub(crate) fn other_region(&self) -> Option<&str> {
        self.connection.transport.other_region()
    }

    pub(crate) fn sas_expires_ms(&self) -> Option<u64> {
        self.connection.sas_expires_ms()
    }

    pub(crate) async fn children(&self) -> Result<Vec<String>, Fault> {
        let found = self.connection.client()?.store.list_with_delimiter(Some(&self.prefix)).await;
        let prefixes = found.map_err(|error| self.failed("list", &error))?.common_prefixes;
        Ok(prefixes.iter().filter_map(Path::filename).map(str::to_owned).collect())
    }

    pub(crate) async fn delete(&self, names: &[String]) -> Result<(), Fault> {
        let client = self.connection.client()?;
        let paths = stream::iter(names.iter().map(|name| self.path(name)).collect::<Vec<_>>());
        let mut results = match &client.deleter {
            Some(deleter) => {
                paths.map(|it| deleter.delete(it)).buffered(CONCURRENT_DELETES).boxed()
            }
            None => client.store.delete_stream(paths.map(Ok).boxed()),
        };
        while let Some(result) = results.next().await {
            if let Some(error) = result.err().filter(|it| classify(it).0 != Kind::Missing) {
                return Err(self.failed("delete from", &error));
            }
        }
        Ok(())
    }

    fn failed(&self, verb: &str, error: &object_store::Error) -> Fault {
        let (kind, why) = classify(error);
        let access = &self.connection.access;
        let mut request = format!("{verb} {}/{}", access.root, self.prefix);
        if access.provider != Provider::S3 {
            // This reveals a URL that lacks the account, and an endpoint that was meant for S3.
            request += &format!(" at {}", access.endpoint());
        }
        let why = match &access.proxy {
            Some(ProxyUse { origin, advice }) => {
                format!("cannot {request} through the proxy {origin}: {why} ({advice})")
            }
            None => format!("cannot {request}: {why}"),
        };
        let has_new_keys = access.keys.as_ref().is_some_and(|it| it.were_rotated(RETRY_TIMEOUT));
        let gets_new_token = kind == Kind::Unauthenticated && self.connection.discard_token();
        if kind == Kind::Transient || has_new_keys || gets_new_token {
            Fault::Unavailable(why)
        } else {
            Fault::Denied(why)
        }
    }
}

fn steps(content: &Bytes) -> PutPayload {
    content.chunks(UPLOAD_STEP).map(|step| content.slice_ref(step)).collect()
}

fn classify(error: &object_store::Error) -> (Kind, String) {
    match causes(error).find_map(|it| it.downcast_ref::<Failure>()) {
        Some(failure) => (failure.kind, failure.text.clone()),
        // The response was not what the provider sends.
        None => (Kind::Permanent, format!("unexpected response: {}", root_cause(error))),
    }
}
