//! Sends the requests of `object_store`. Its own HTTP connector is not used, because it would
//! enable HTTP/2 in every `reqwest` client of the binary, and limits a request's total time.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, TryStreamExt, stream};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
};
use object_store::{ClientOptions, RetryConfig};
use reqwest::header::{AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE};
use reqwest::{Certificate, Method, Proxy, StatusCode, Url};
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use super::access::Access;
use super::failure::{Failure, Kind, quote, root_cause};
use crate::limits::{Purpose, time_to_drain};
use archive_engine::Fault;

/// Requests are retried only briefly, because callers decide how long an outage may last.
pub(super) const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Linux's default limit for a socket's send buffer.
const SEND_BUFFER: usize = 4 << 20;
/// Enough for the response to a bulk delete of 1,000 objects.
const DOCUMENT_MAX: usize = 2 << 20;

#[derive(Clone, Debug)]
pub(super) struct Transport {
    http: reqwest::Client,
    purpose: Purpose,
    has_responded: Arc<AtomicBool>,
    was_authenticated: Arc<AtomicBool>,
    other_region: Arc<OnceLock<String>>,
}

impl Transport {
    pub(super) fn new(access: &Access, purpose: Purpose) -> Result<Self, Fault> {
        let builder = || {
            let proxies = access.proxies.clone();
            let builder = reqwest::Client::builder();
            // Only the kernel knows whether the bytes in its buffer make progress.
            #[cfg(target_os = "linux")]
            let builder = builder.tcp_user_timeout(purpose.stall());
            builder
                .no_proxy()
                .proxy(Proxy::custom(move |url| proxies.route(url).ok().flatten()))
                .redirect(reqwest::redirect::Policy::none())
                .dns_resolver(Arc::new(client::Names::shared()))
                .connect_timeout(CONNECT_TIMEOUT)
        };
        // This fails only if the provider is already installed.
        drop(rustls::crypto::ring::default_provider().install_default());
        let authorities = access.authorities.iter().flat_map(|it| Certificate::from_der(it));
        let mut built = builder().tls_certs_merge(authorities).build();
        // Plain HTTP must work on a machine without CA certificates.
        if built.is_err()
            && access.is_plain_http()
            && let Ok(tls) = client::tls_config(&[])
        {
            built = builder().tls_backend_preconfigured(tls).build();
        }
        let http = built.map_err(|error| {
            Fault::Config(format!(
                "cannot create the {} client: {}; install the package ca-certificates, or set \
                 AWS_CA_BUNDLE or backup.ca_bundle",
                access.provider.name(),
                root_cause(&error)
            ))
        })?;
        Ok(Self {
            http,
            purpose,
            has_responded: Arc::default(),
            was_authenticated: Arc::default(),
            other_region: Arc::default(),
        })
    }

    pub(super) fn retries(&self) -> RetryConfig {
        let max_retries = match self.purpose {
            Purpose::Backups => 3,
            // A repeated request could recreate a marker after the bucket was emptied.
            Purpose::Witness => 0,
        };
        RetryConfig { max_retries, retry_timeout: RETRY_TIMEOUT, ..Default::default() }
    }

    pub(super) fn has_responded(&self) -> bool {
        self.has_responded.load(Ordering::Relaxed)
    }

    /// The region that S3 has named when it refused a request as misdirected.
    pub(super) fn other_region(&self) -> Option<&str> {
        self.other_region.get().map(String::as_str)
    }

    /// Whether the storage service has accepted any request.
    pub(super) fn was_authenticated(&self) -> bool {
        self.was_authenticated.load(Ordering::Relaxed)
    }

    /// Turns every error response into a [`Failure`].
    async fn exchange(&self, request: HttpRequest) -> Result<HttpResponse, Failure> {
        let secrets = secrets(&request);
        let stall = self.purpose.stall();
        // It reports the errors of single objects with status 200.
        let is_bulk_delete =
            request.method() == Method::POST && request.uri().query() == Some("delete");
        let wants_token = request.headers().contains_key("x-aws-ec2-metadata-token-ttl-seconds");
        let also_transient = transient_metadata_statuses(&request);
        let mut received = self.send(request).await?;
        self.has_responded.store(true, Ordering::Relaxed);
        let status = received.status();
        let headers = std::mem::take(received.headers_mut());
        // On this status `object_store` falls back to IMDSv1, if AWS_IMDSV1_FALLBACK allows it.
        let body = if wants_token && status == StatusCode::FORBIDDEN {
            Bytes::new().into()
        } else if status.is_success() && !is_bulk_delete {
            let frames = chunks(received, stall).map_ok(Frame::data).map_err(HttpError::from);
            HttpResponseBody::new(StreamBody::new(frames))
        } else {
            let document = document(received, stall).await?;
            if let Some(mut failure) = Failure::of_response(status, &document, &secrets) {
                let region = headers.get("x-amz-bucket-region").and_then(|it| it.to_str().ok());
                let is_misdirected = failure.kind == Kind::Permanent && status.as_u16() <= 400;
                if let Some(region) = region.filter(|_| is_misdirected) {
                    failure.text += &format!(" (the bucket is in {})", quote(region, &secrets));
                    self.other_region.get_or_init(|| region.to_owned());
                }
                if is_bulk_delete && status == StatusCode::NOT_FOUND {
                    failure.kind = Kind::Permanent;
                }
                if also_transient.contains(&status.as_u16()) {
                    failure.kind = Kind::Transient;
                }
                return Err(failure);
            }
            document.into()
        };
        let mut response = HttpResponse::new(body);
        *response.status_mut() = status;
        *response.headers_mut() = headers;
        Ok(response)
    }

    /// Waits for the response's headers for as long as the request's body makes progress.
    async fn send(&self, mut request: HttpRequest) -> Result<reqwest::Response, Failure> {
        let length = request.body().content_length();
        if length > 0 {
            request.headers_mut().insert(CONTENT_LENGTH, length.into());
        }
        let stall = self.purpose.stall();
        let (extend, deadline) = watch::channel(Instant::now() + stall);
        let observe = move |frame: Frame<Bytes>| {
            let bytes = frame.data_ref().map_or(0, Bytes::len);
            let earliest = Instant::now() + stall;
            extend.send_modify(|deadline| *deadline = extended(*deadline, earliest, bytes));
            frame
        };
        let request = request.map(|body| reqwest::Body::wrap(body.map_frame(observe)));
        let request = request.try_into().map_err(Failure::of_connection)?;
        let mut response = std::pin::pin!(self.http.execute(request));
        loop {
            let until = *deadline.borrow();
            match timeout_at(until, &mut response).await {
                Ok(response) => return response.map_err(Failure::of_connection),
                Err(_) if *deadline.borrow() > until => {}
                Err(_) => return Err(stalled(stall)),
            }
        }
    }
}

/// What a metadata service's documentation says to retry, besides 429 and 5xx.
fn transient_metadata_statuses(request: &HttpRequest) -> &'static [u16] {
    if request.headers().contains_key("metadata") {
        // Azure's service is being updated, which takes up to 70 s.
        &[404, 410]
    } else if request.headers().contains_key("x-aws-ec2-metadata-token") {
        // EC2's session has expired. The next operation begins a new one.
        &[401]
    } else {
        &[]
    }
}

/// The deadline after another `bytes` were handed to the socket, where they may wait behind others.
/// `earliest` is the deadline if no bytes wait.
fn extended(deadline: Instant, earliest: Instant, bytes: usize) -> Instant {
    let drained = deadline.max(earliest) + time_to_drain(bytes);
    drained.min(earliest + time_to_drain(SEND_BUFFER))
}

fn stalled(stall: Duration) -> Failure {
    Failure::transient(format!("the service did not respond in {stall:?}"))
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait::async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        // The other requests go to a token service or to the metadata service.
        let headers = request.headers();
        let is_for_storage = headers.contains_key("x-amz-content-sha256")
            || headers.contains_key("x-ms-version")
            || headers.get(AUTHORIZATION).is_some_and(|it| it.as_bytes().starts_with(b"Bearer "));
        let response = self.exchange(request).await.map_err(|Failure { kind, text }| {
            if is_for_storage {
                return Failure { kind, text };
            }
            let kind = if kind == Kind::Transient { kind } else { Kind::Permanent };
            Failure { kind, text: format!("cannot get the instance's credentials: {text}") }
        });
        if is_for_storage && response.is_ok() {
            self.was_authenticated.store(true, Ordering::Relaxed);
        }
        Ok(response?)
    }
}

/// The request's signature and tokens.
fn secrets(request: &HttpRequest) -> Vec<String> {
    const HEADERS: [&str; 3] =
        ["x-amz-security-token", "x-amz-s3session-token", "x-identity-header"];
    const PARAMETERS: [&str; 4] = ["WebIdentityToken", "sig", "client_assertion", "client_secret"];

    let header = |name: &str| request.headers().get(name)?.to_str().ok();
    let signature = header(AUTHORIZATION.as_str())
        .and_then(|it| it.rsplit("Signature=").next()?.rsplit([' ', ':']).next());
    let is_form = header(CONTENT_TYPE.as_str()) == Some("application/x-www-form-urlencoded");
    let form = request.body().as_bytes().filter(|_| is_form).and_then(|it| str::from_utf8(it).ok());
    let [query, form] = [request.uri().query(), form].map(Option::unwrap_or_default);
    let decoder = Url::parse(&format!("data:?{query}&{form}"));
    let parameters =
        decoder.iter().flat_map(Url::query_pairs).filter(|(name, _)| PARAMETERS.contains(&&**name));
    let headers = HEADERS.into_iter().filter_map(header).chain(signature).map(str::to_owned);
    headers.chain(parameters.map(|(_, value)| value.trim().to_owned())).collect()
}

fn chunks(
    response: reqwest::Response,
    stall: Duration,
) -> impl Stream<Item = Result<Bytes, Failure>> {
    stream::try_unfold(response, move |mut response| async move {
        let chunk = timeout(stall, response.chunk()).await.map_err(|_| stalled(stall))?;
        Ok(chunk.map_err(Failure::of_connection)?.map(|chunk| (chunk, response)))
    })
}

async fn document(response: reqwest::Response, stall: Duration) -> Result<Vec<u8>, Failure> {
    let mut chunks = std::pin::pin!(chunks(response, stall));
    let mut document = Vec::new();
    while document.len() < DOCUMENT_MAX
        && let Some(chunk) = chunks.try_next().await?
    {
        document.extend_from_slice(&chunk);
    }
    Ok(document)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::STALL;

    #[test]
    fn the_deadline_allows_for_buffered_bytes_but_not_for_the_whole_object() {
        let now = Instant::now();
        let after = |steps| (0..steps).fold(now, |it, _| extended(it, now + STALL, 64 << 10)) - now;
        assert_eq!(after(16), STALL + time_to_drain(1 << 20));
        assert_eq!(after(512), STALL + time_to_drain(SEND_BUFFER));
    }
}
