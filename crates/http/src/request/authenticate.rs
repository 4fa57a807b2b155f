//! Checks every request before its route runs: is it valid, who sends it, and may that caller use
//! this node at all? Bodies are read later, so the body of an unknown caller is never read.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, Version, header};

use super::pages::{self, FETCH_SITE, OriginCheck};
use super::policy::{Audience, Policy};
use crate::connection::{Arrival, Client};
use credentials::auth::jwt::{JwtError, is_jwt};
use credentials::auth::{
    AuthStore, Bearer, Caller, Certificate, Hash, Port, bearer_token, is_account_token,
    is_same_host,
};
use replica::node::wall_ms;
use service::{ApiError, RequestContext, accounts, admission};

/// Tells what a browser wants to use the response for (Fetch Metadata).
const FETCH_DEST: HeaderName = HeaderName::from_static("sec-fetch-dest");
/// The values of [`FETCH_DEST`] that execute the response or let it change a page.
const CODE: [&str; 8] = [
    "audioworklet",
    "paintworklet",
    "script",
    "serviceworker",
    "sharedworker",
    "style",
    "worker",
    "xslt",
];

/// Every header other than `Host` for which [`validate`] may reject a request.
static RESTRICTED: [HeaderName; 5] =
    [FETCH_SITE, FETCH_DEST, header::ORIGIN, header::CONTENT_RANGE, header::CONTENT_ENCODING];

/// Rejects a missing, repeated or foreign `Host`, cross-site writes, attempts to load stored data
/// as code, and partial or compressed bodies. `is_own` recognizes the hosts of this node and of the
/// other members.
pub fn validate(
    request: &Request,
    policy: &Policy,
    access: &AuthStore,
    is_own: impl Fn(&str) -> bool,
) -> Result<OriginCheck, ApiError> {
    let headers = request.headers();
    if let Some(arrival) = request.extensions().get::<Arrival>() {
        policy.check_port(arrival.client.port, request.method())?;
    }
    // RFC 9112, 3.2. With two hosts, a proxy may have routed by the one that this server ignores.
    let mut hosts = headers.get_all(header::HOST).iter();
    let host = hosts.next();
    if hosts.next().is_some() || (host.is_none() && request.version() == Version::HTTP_11) {
        return Err(ApiError::BadRequest("expected one Host header".into()));
    }
    // A target with a host takes precedence (RFC 9112, 3.2.2).
    let host = request.uri().authority().map_or_else(|| host.map_or("", text), Authority::as_str);
    let is_browser = || is_from_browser(headers, access);
    if !policy.is_for_monitoring() && !access.accepts_host(host, is_browser) && !is_own(host) {
        return Err(ApiError::Misdirected(format!(
            "{host:?} is not a name of this node; if clients use it, add it to http.hosts"
        )));
    }
    // Most requests have none of the remaining headers, and one pass is cheaper than five lookups.
    if !headers.keys().any(|name| RESTRICTED.contains(name)) {
        return Ok(OriginCheck::Passed);
    }
    let use_of_answer = headers.get(FETCH_DEST).map_or("", text);
    if CODE.iter().any(|code| use_of_answer.eq_ignore_ascii_case(code)) && !policy.is_public() {
        let why = "stored data may not be loaded as a script or stylesheet";
        return Err(ApiError::FromPage(why.into()));
    }
    let origin_check = pages::check(request, policy, access)?;
    check_body(request.method(), headers)?;
    Ok(origin_check)
}

/// Whether a page may have sent the request, other than one of `http.origins`. A page's reads from its
/// own origin have no `Origin` header.
fn is_from_browser(headers: &HeaderMap, access: &AuthStore) -> bool {
    match headers.get(header::ORIGIN) {
        Some(origin) => !access.lists_origin(origin.as_bytes()),
        None => headers.get(header::USER_AGENT).is_some_and(|agent| {
            // PowerShell begins its name like a browser.
            agent.as_bytes().starts_with(b"Mozilla/") && !text(agent).contains("PowerShell/")
        }),
    }
}

/// Rejects partial and compressed bodies, which would be stored as if they were the value.
fn check_body(method: &Method, headers: &HeaderMap) -> Result<(), ApiError> {
    if !matches!(*method, Method::PUT | Method::POST | Method::PATCH) {
        return Ok(());
    }
    if headers.contains_key(header::CONTENT_RANGE) {
        return Err(ApiError::BadRequest(
            "partial uploads with Content-Range are not supported; send the entire body \
             (with curl, omit -C)"
                .into(),
        ));
    }
    let mut codings =
        headers.get_all(header::CONTENT_ENCODING).iter().flat_map(|it| text(it).split(','));
    let is_plain = |coding: &str| {
        let coding = coding.trim();
        coding.is_empty() || coding.eq_ignore_ascii_case("identity")
    };
    if codings.all(is_plain) { Ok(()) } else { Err(ApiError::Encoded) }
}

/// The value of a header. A name with other characters than ASCII is no name of this node.
fn text(value: &HeaderValue) -> &str {
    value.to_str().unwrap_or("?")
}

/// Whether the host is the one in this URL.
pub fn is_host_of(url: &str, host: &str) -> bool {
    url.split_once("://").is_some_and(|(_, authority)| is_same_host(authority, host))
}

/// Authenticates the request. It calls `audit` for unknown credentials, and for anonymous requests
/// if they have no permissions.
///
/// # Errors
/// `Unauthenticated`: the credentials are unknown, expired or missing.
/// [`ApiError::AccountsBehind`]: call [`look_up`], and try again.
pub(crate) fn caller(
    server: &RequestContext,
    access: &AuthStore,
    request: &Request,
    policy: &Policy,
    audit: &dyn Fn(&'static str),
) -> Result<Caller, ApiError> {
    let refused = |why| {
        // Probes are answered without credentials.
        if !policy.is_probe() {
            audit(why);
        }
        ApiError::Unauthenticated
    };
    let caller = identify(access, request);
    let has_unknown_token = !caller.as_ref().is_ok_and(Caller::has_token)
        && token(request).is_some_and(|token| needs_lookup(server, access, policy, token));
    if has_unknown_token && let Some(LookedUp::Jwt(verified)) = request.extensions().get() {
        match verified {
            Ok(caller) => return Ok(caller.clone()),
            Err(error) if access.is_enabled() => {
                audit(error.message());
                return Err((*error).into());
            }
            Err(_) => {}
        }
    }
    let has_unknown_certificate = matches!(caller, Ok(Caller::Anonymous))
        && has_token_certificate(request)
        && !policy.is_public();
    let lacks_accounts = policy.needs_accounts()
        && caller.as_ref().is_ok_and(|caller| server.lacks_accounts_for(access, caller));
    if (has_unknown_token || has_unknown_certificate || lacks_accounts)
        && request.extensions().get::<LookedUp>().is_none()
    {
        return Err(ApiError::AccountsBehind);
    }
    let caller = caller.map_err(|()| refused("unknown credentials"))?;
    if matches!(caller, Caller::Anonymous) && access.is_enabled() && !policy.is_public() {
        warn_of_ignored_certificate(access, request);
    }
    if access.has_no_rights(&caller) && !policy.is_public() {
        let why = if has_unknown_certificate { "unknown credentials" } else { "no credentials" };
        return Err(refused(why));
    }
    Ok(caller)
}

/// Logs why a client with a user's certificate is anonymous, at most once a minute.
fn warn_of_ignored_certificate(access: &AuthStore, request: &Request) {
    if let Some(Arrival { client, .. }) = request.extensions().get()
        && client.port == Port::Client
        && let Some(user) = certificate(request, client).and_then(|it| access.ignored_user(it))
        && let Some(skipped) = admission::sample("clients.cert_login", Duration::from_mins(1))
    {
        telemetry::log!(
            parent: None,
            WARN,
            user,
            client = %client.address,
            requests = skipped + 1,
            "a client with a user's certificate is anonymous because certificate login is off; \
             pass --client-cert-auth to `mmapd etcd`, or set clients.cert_login"
        );
    }
}

/// Marks a request that has passed [`look_up`].
#[derive(Clone)]
enum LookedUp {
    Accounts,
    /// The cache may lose the result at any time.
    Jwt(Result<Caller, JwtError>),
}

/// The request's JWT and the check that it has failed.
pub(super) fn rejected_jwt(request: &Request) -> Option<(&str, JwtError)> {
    let LookedUp::Jwt(Err(error)) = request.extensions().get()? else { return None };
    Some((token(request)?, *error))
}

/// The bearer token, unless the request has several credentials.
fn token(request: &Request) -> Option<&str> {
    let mut given = request.headers().get_all(header::AUTHORIZATION).iter();
    bearer_token(text(given.next()?)).filter(|_| given.next().is_none())
}

/// Whether a token that the node does not recognize may turn out to be valid.
fn needs_lookup(server: &RequestContext, access: &AuthStore, policy: &Policy, token: &str) -> bool {
    // A lookup needs a quorum, which depends on the requests of peers.
    if policy.is_probe() || (policy.audience == Audience::Peers && !is_account_token(token)) {
        return false;
    }
    (is_jwt(token) && (access.is_enabled() || !access.accounts().issuers.is_empty()))
        || accounts::may_lack_token(server, access, token, policy.audience == Audience::Clients)
}

/// Whether the client has presented the certificate of a token, which may be unknown.
pub(crate) fn has_token_certificate(request: &Request) -> bool {
    let arrival = request.extensions().get::<Arrival>();
    arrival.and_then(|it| certificate(request, &it.client)).is_some_and(|it| it.is_for_token())
}

/// The certificate that may identify the request. A browser presents the user's certificate for
/// every page, so it does not count for a page of another origin, even a listed one.
fn certificate<'a>(request: &Request, client: &'a Client) -> Option<&'a Arc<Certificate>> {
    let certificate = client.certificate.as_ref()?;
    (!pages::has_other_origin(request)).then_some(certificate)
}

/// Verifies a JWT. Otherwise catches up with the cluster, for a token that this node does not know or
/// for its first accounts.
pub(crate) async fn look_up(
    server: &RequestContext,
    request: &mut Request,
) -> Result<(), ApiError> {
    let address = Arrival::address(request.extensions()).map(|it| it.ip());
    let token = token(request).unwrap_or_default();
    let mut looked_up = LookedUp::Accounts;
    if is_jwt(token) {
        looked_up = LookedUp::Jwt(match accounts::authenticate_jwt(server, address, token).await {
            Err(ApiError::InvalidJwt(error)) => Err(error),
            verified => Ok(verified?),
        });
    }
    // With a malformed JWT, the caller is anonymous if authentication turns out to be disabled.
    if !is_jwt(token) || server.lacks_accounts_for(&server.access.current(), &Caller::Anonymous) {
        let tenant = admission::Tenant::at(address);
        let _permit = admission::admit(server, &tenant, admission::Class::Control)?;
        accounts::look_up(server, &Hash::of(token.as_bytes())).await?;
    }
    request.extensions_mut().insert(looked_up);
    Ok(())
}

/// Identifies the caller by its credentials, or else by the certificate of its connection.
#[expect(clippy::result_unit_err, reason = "a client is not told why its credentials are invalid")]
pub fn identify(access: &AuthStore, request: &Request) -> Result<Caller, ()> {
    let mut given = request.headers().get_all(header::AUTHORIZATION).iter();
    let credentials = given.next().map(HeaderValue::as_bytes);
    if given.next().is_some() {
        return Err(());
    }
    let client = request.extensions().get().map(|it: &Arrival| &it.client);
    let (port, certificate) =
        client.map(|it| (it.port, certificate(request, it))).unwrap_or_default();
    let bearer = match client {
        Some(client) => client.connection.last_bearer.parse(credentials),
        None => Bearer::of(credentials),
    };
    access.identify_on(port, bearer, certificate, wall_ms()).map_err(drop)
}

/// Whether the host is the one in the URL of this node or of another member, or an extra host.
pub(crate) fn is_own_host(context: &RequestContext, host: &str) -> bool {
    let is_of = |url: &str| is_host_of(url, host);
    let status = context.node().status();
    is_of(&context.config.node.advertise)
        || status.members.iter().any(|it| is_of(&it.url))
        || context.config.clients.urls().iter().any(|url| is_of(url))
        || service::cluster_settings::is_extra_host(context, host)
}

#[cfg(test)]
mod tests {
    use axum::body::Body;

    use super::super::problem::ToProblem;
    use super::*;

    fn validated(method: &str, version: Version, headers: &[(&str, &str)]) -> Result<(), ApiError> {
        validated_at(Audience::Clients, "/", method, version, headers)
    }

    fn validated_at(
        audience: Audience,
        target: &str,
        method: &str,
        version: Version,
        headers: &[(&str, &str)],
    ) -> Result<(), ApiError> {
        let mut request = Request::builder().method(method).uri(target).version(version);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(Body::empty()).expect("a request");
        let is_own = |host: &str| is_host_of("http://own.example:3001", host);
        validate(&request, &Policy::of(audience), &AuthStore::default(), is_own)?
            .finish(&request, &Caller::Anonymous)
    }

    fn status(audience: Audience, target: &str, headers: &[(&str, &str)]) -> u16 {
        let valid = validated_at(audience, target, "GET", Version::HTTP_11, headers);
        valid.map_or_else(|error| error.problem("").status, |()| 200)
    }

    #[test]
    fn a_name_of_others_is_refused_except_for_probers() {
        let of = |audience, target, host| status(audience, target, &[("host", host)]);
        for audience in
            [Audience::Clients, Audience::Observers, Audience::Everyone, Audience::Peers]
        {
            assert_eq!(of(audience, "/", "evil.example:3001"), 421, "{audience:?}");
            assert_eq!(of(audience, "/", "own.example"), 200, "{audience:?}");
        }
        for audience in [Audience::Probes, Audience::Scrapers] {
            assert_eq!(of(audience, "/", "evil.example:3001"), 200, "{audience:?}");
        }
        // The host in the target counts.
        assert_eq!(of(Audience::Clients, "http://evil.example/v1/keys/a", "own.example"), 421);
        assert_eq!(of(Audience::Clients, "http://own.example/v1/keys/a", "evil.example"), 200);
    }

    #[test]
    fn stored_data_is_never_code() {
        let of = |audience, dest| {
            status(audience, "/", &[("host", "localhost:3001"), ("sec-fetch-dest", dest)])
        };
        for dest in CODE {
            assert_eq!(of(Audience::Clients, dest), 403, "{dest}");
            assert_eq!(of(Audience::Everyone, dest), 200, "{dest}");
        }
        for dest in ["document", "empty", "image"] {
            assert_eq!(of(Audience::Clients, dest), 200, "{dest}");
        }
    }

    #[test]
    fn a_body_is_what_it_seems() {
        let of = |method, name, value| {
            let valid = validated(method, Version::HTTP_11, &[("host", "[::1]"), (name, value)]);
            valid.map_or_else(|error| error.problem("").status, |()| 200)
        };
        for method in ["PUT", "POST", "PATCH"] {
            assert_eq!(of(method, "content-range", "bytes 5-9/10"), 400);
            for coding in ["gzip", "identity, br", "aws-chunked", "\u{ff}"] {
                assert_eq!(of(method, "content-encoding", coding), 415, "{coding}");
            }
            assert_eq!(of(method, "content-encoding", "Identity"), 200);
        }
        assert_eq!(of("GET", "content-encoding", "gzip"), 200);
    }

    #[test]
    fn there_is_one_host() {
        let of = |version, headers: &[_]| validated("GET", version, headers).is_ok();
        assert!(of(Version::HTTP_11, &[("host", "[::1]")]));
        assert!(!of(Version::HTTP_11, &[]));
        assert!(!of(Version::HTTP_11, &[("host", "[::1]"), ("host", "[::1]")]));
        assert!(of(Version::HTTP_10, &[]));
        assert!(!of(Version::HTTP_10, &[("host", "[::1]"), ("host", "127.0.0.1")]));
    }

    #[test]
    fn pages_of_others_change_nothing() {
        let of = |method, name, value| {
            let headers = [("host", "localhost:3001"), (name, value)];
            validated(method, Version::HTTP_11, &headers)
        };
        for method in ["POST", "PUT", "PATCH", "DELETE", "NEW"] {
            for (name, value) in [
                ("sec-fetch-site", "cross-site"),
                ("sec-fetch-site", "same-site"),
                ("sec-fetch-site", "\u{ff}"),
                ("origin", "http://evil.example"),
                ("origin", "http://localhost:8080"),
                ("origin", "http://localhost"),
                ("origin", "null"),
                ("origin", ""),
            ] {
                let refused = of(method, name, value).expect_err(value).problem("").status;
                assert_eq!(refused, 403, "{name}: {value}");
            }
            for (name, value) in [
                ("sec-fetch-site", "same-origin"),
                ("sec-fetch-site", "none"),
                ("origin", "http://localhost:3001"),
                ("origin", "https://LOCALHOST:3001"),
                ("accept", "*/*"),
            ] {
                assert_eq!(of(method, name, value), Ok(()), "{name}: {value}");
            }
        }
        for method in ["GET", "HEAD", "OPTIONS"] {
            assert_eq!(of(method, "sec-fetch-site", "cross-site"), Ok(()));
        }
        // A browser leaves out the default port, other clients may not.
        let usual = [("host", "own.example:443"), ("origin", "https://own.example")];
        assert_eq!(validated("PUT", Version::HTTP_11, &usual), Ok(()));
        // `Sec-Fetch-Site` takes precedence over `Origin`.
        let both =
            [("host", "localhost"), ("origin", "http://b"), ("sec-fetch-site", "same-origin")];
        assert_eq!(validated("PUT", Version::HTTP_11, &both), Ok(()));
    }
}
