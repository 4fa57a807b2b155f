//! Builds the S3 client. `object_store`'s own HTTP connector is not used, because it would enable
//! HTTP/2 in every `reqwest` client of the binary.

use std::sync::Arc;
use std::time::Duration;

use http_body_util::BodyExt;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
    HttpResponseBody, HttpService,
};
use object_store::{ClientOptions, RetryConfig};

use crate::destination::{Credentials, S3};
use crate::error::Error;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) fn client(s3: S3) -> Result<AmazonS3, Error> {
    let failed = |error: &dyn std::fmt::Debug| {
        Error::Config(format!("cannot create the S3 client: {error:?}"))
    };
    let mut http = reqwest::Client::builder()
        .no_proxy()
        .redirect(reqwest::redirect::Policy::none())
        .dns_resolver(Arc::new(client::Names::shared()))
        .connect_timeout(CONNECT_TIMEOUT);
    if s3.endpoint.as_ref().is_some_and(|url| url.starts_with("http:")) {
        // Plain HTTP must work on a machine without CA certificates.
        http = http.tls_backend_preconfigured(client::tls_config(&[]).map_err(|it| failed(&it))?);
    } else {
        // This fails only if the provider is already installed.
        drop(rustls::crypto::ring::default_provider().install_default());
    }
    let mut builder = match s3.credentials {
        Credentials::Keys { id, secret, token } => {
            let keys = AmazonS3Builder::new().with_access_key_id(id).with_secret_access_key(secret);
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
    builder
        .with_bucket_name(s3.bucket)
        .with_retry(RetryConfig { max_retries: 3, ..RetryConfig::default() })
        .with_http_connector(Http(http.build().map_err(|it| failed(&it))?))
        .build()
        .map_err(|it| failed(&it))
}

#[derive(Clone, Debug)]
struct Http(reqwest::Client);

impl HttpConnector for Http {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait::async_trait]
impl HttpService for Http {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let request = request.map(reqwest::Body::wrap).try_into().map_err(retryable)?;
        let mut received = self.0.execute(request).await.map_err(retryable)?;
        let (status, headers) = (received.status(), std::mem::take(received.headers_mut()));
        let body = if status.is_client_error() {
            error_code(&received.text().await.map_err(retryable)?).to_owned().into()
        } else {
            HttpResponseBody::new(reqwest::Body::from(received).map_err(retryable))
        };
        let mut response = HttpResponse::new(body);
        (*response.status_mut(), *response.headers_mut()) = (status, headers);
        Ok(response)
    }
}

/// The rest of an error document may quote the request with its session token.
fn error_code(document: &str) -> &str {
    document.split_once("<Code>").and_then(|(_, rest)| rest.split('<').next()).unwrap_or_default()
}

/// Every request is idempotent, because an object's name determines its content.
fn retryable(error: reqwest::Error) -> HttpError {
    let error = error.without_url();
    let causes = std::iter::successors(Some(&error as &dyn std::error::Error), |it| it.source());
    let cause = causes.last().map(ToString::to_string).unwrap_or_default();
    HttpError::new_boxed(HttpErrorKind::Request, cause.into())
}
