//! The mistakes of verifiers in RFC 8725, by section, and the forms that real issuers use.

use std::fs;

use serde_json::{Value, json};
use settings::Config;
use testing::jwt::{SIGNERS, base64url, signing_input};

use super::{assert_accepted, assert_rejected, with_binding};
use crate::support::http::Server;
use crate::support::jwt::{ISS, Issuer, claims, key_set, now, token};
use crate::support::programs::isolated;

fn input_with(header: Value) -> String {
    signing_input(&header, &claims(json!({})))
}

fn issuer_with(keys: &str) -> Value {
    json!({"iss": ISS, "audience": "mmapd", "keys": keys})
}

#[test]
fn a_rejection_names_the_failed_check() {
    let server = Server::start(Config::default());
    with_binding(&server);
    let signed = |header| SIGNERS[0].sign(&input_with(header));
    let valid = token(json!({}));
    let (input, signature) = valid.rsplit_once('.').unwrap();
    let (header, _) = input.split_once('.').unwrap();
    let with_payload = |bytes: &[u8]| SIGNERS[0].sign(&format!("{header}.{}", base64url(bytes)));
    let text = claims(json!({})).to_string();
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let other_claims = base64url(claims(json!({"admin": true})).to_string());
    assert_accepted(&server, &valid);
    for (token, check) in [
        // 3.1 and 3.2: the key decides the algorithm.
        (input_with(json!({"alg": "none"})) + ".", "(alg)"),
        (input_with(json!({"alg": "nOnE"})) + ".", "(alg)"),
        (signed(json!({"typ": "JWT"})), "(alg)"),
        (signed(json!({"alg": "RS256"})), "(alg)"),
        // 3.3: every signature counts.
        (format!("{input}."), "signature is invalid"),
        (format!("{header}.{other_claims}.{signature}"), "signature is invalid"),
        (SIGNERS[1].sign(input), "signature is invalid"),
        (signed(json!({"alg": "ES256", "cty": "JWT"})), "unsupported header"),
        (signed(json!({"alg": "ES256", "crit": ["x"], "x": 1})), "unsupported header"),
        (format!("{valid}.a.b"), "malformed"),
        // 3.4: r and s are zero.
        (format!("{input}.{}", base64url([0; 64])), "signature is invalid"),
        // 3.6 and 3.7: no compression, and only UTF-8.
        (signed(json!({"alg": "ES256", "zip": "DEF"})), "unsupported header"),
        (with_payload(&utf16), "malformed"),
        (with_payload(&[b'['; 5000]), "malformed"),
        // 3.8: issuer and subject.
        (token(json!({"iss": null})), "(iss)"),
        (token(json!({"iss": [ISS]})), "(iss)"),
        (token(json!({"iss": format!("{ISS}/")})), "trailing slash"),
        (token(json!({"sub": "job2"})), "no binding"),
        (token(json!({"sub": ["job"]})), "malformed"),
        // 3.9: audience.
        (token(json!({"aud": null})), "(aud)"),
        (token(json!({"aud": []})), "(aud)"),
        (token(json!({"aud": "mmapd-test"})), "(aud)"),
        // 3.10: the key ID is only compared.
        (signed(json!({"alg": "ES256", "kid": "../key-1"})), "(kid)"),
        // 3.11 and 3.12: other kinds of JWT.
        (signed(json!({"alg": "ES256", "typ": "logout+jwt"})), "(typ"),
        (token(json!({"events": {"logout": {}}})), "(typ"),
        // The times of RFC 7519.
        (token(json!({"exp": null})), "no valid expiry"),
        (token(json!({"exp": "9999999999"})), "no valid expiry"),
        (token(json!({"exp": now() * 1000})), "in seconds"),
        (token(json!({"exp": 1e300})), "no valid expiry"),
        (token(json!({"exp": now() - 61})), "has expired"),
        (token(json!({"nbf": now() + 600})), "not valid yet"),
        (token(json!({"iat": now() + 600})), "not valid yet"),
    ] {
        assert_rejected(&server, &token, check);
    }
}

#[test]
fn common_variations_are_accepted() {
    let server = Server::start(Config::default());
    let admin = with_binding(&server);
    let mut padded = SIGNERS[0].jwk();
    padded["x"] = format!("{}=", padded["x"].as_str().unwrap()).into();
    let mut for_encryption = SIGNERS[1].jwk();
    for_encryption["use"] = "enc".into();
    let unsupported = json!({"kty": "OKP", "crv": "Ed25519", "x": "AA"});
    let keys = json!({"keys": [unsupported, for_encryption, SIGNERS[2].jwk(), padded]});
    let stored = admin.ok("PUT /v1/auth/issuers/ci", issuer_with(&keys.to_string()));
    assert_eq!(stored["key_ids"], json!(["key-1", "key-3"]));
    for token in [
        token(json!({"aud": ["other", "mmapd"]})),
        token(json!({"exp": now() - 1, "nbf": now() + 50, "iat": 1.5})),
        token(json!({"groups": vec!["a group"; 500]})),
        SIGNERS[2].sign(&input_with(json!({"alg": "ES256", "typ": "application/at+JWT"}))),
    ] {
        assert_accepted(&server, &token);
    }
}

/// Sections 3.4, 3.8 and 3.10.
#[test]
fn only_valid_keys_of_the_named_issuer_count() {
    let server = Server::start(Config::default());
    let admin = with_binding(&server);
    let site = Issuer::start();
    site.publish(&SIGNERS[1..]);
    let url = format!("{}/keys", site.url);
    let header = json!({"alg": "ES256", "jku": url, "x5u": url, "jwk": SIGNERS[1].jwk()});
    assert_rejected(&server, &SIGNERS[1].sign(&input_with(header)), "signature");
    assert_eq!(site.requests("/keys"), 0);

    let same_id = key_set(&SIGNERS[1..2]).replace("key-2", "key-1");
    let other = json!({"iss": "other", "audience": "mmapd", "keys": same_id});
    admin.ok("PUT /v1/auth/issuers/other", other);
    for (iss, check) in [(ISS, "signature"), ("other", "no binding")] {
        let header = json!({"alg": "ES256", "kid": "key-1"});
        let input = signing_input(&header, &claims(json!({"iss": iss})));
        assert_rejected(&server, &SIGNERS[1].sign(&input), check);
    }

    let mut off_curve = SIGNERS[0].jwk();
    off_curve["y"] = SIGNERS[1].jwk()["y"].take();
    admin.ok("PUT /v1/auth/issuers/ci", issuer_with(&off_curve.to_string()));
    assert_rejected(&server, &token(json!({})), "signature");
}

/// Sections 2.1 and 3.5.
#[test]
fn an_rsa_key_is_no_hmac_secret_and_weak_keys_are_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let openssl = |arguments: &[&str]| {
        let output = isolated("openssl").args(arguments).current_dir(&dir).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        output.stdout
    };
    let [weak, public] = ["1024", "2048"].map(|bits| {
        openssl(&["genrsa", "-out", "key", bits]);
        String::from_utf8(openssl(&["rsa", "-in", "key", "-pubout"])).unwrap()
    });
    let sign = |algorithm: &str, option, key| {
        let input = input_with(json!({"alg": algorithm, "kid": "any"}));
        fs::write(dir.path().join("input"), &input).unwrap();
        let signature = openssl(&["dgst", "-sha256", "-binary", option, key, "input"]);
        format!("{input}.{}", base64url(signature))
    };
    let server = Server::start(Config::default());
    let admin = with_binding(&server);
    admin.ok("PUT /v1/auth/issuers/ci", issuer_with(&public.replace('\n', "\r\n")));
    for (keys, why) in [
        (weak, "2048"),
        (json!({"kty": "oct", "k": "cGFzc3dvcmQ"}).to_string(), "no signing key"),
        (fs::read_to_string(dir.path().join("key")).unwrap(), "private key"),
    ] {
        let (status, problem) = admin.send("PUT /v1/auth/issuers/ci", &issuer_with(&keys));
        assert!(status == 400 && problem.to_string().contains(why), "{problem}");
    }
    assert_accepted(&server, &sign("RS256", "-sign", "key"));
    assert_rejected(&server, &sign("HS256", "-hmac", &public), "(alg)");
    let pkcs1 = String::from_utf8(openssl(&["rsa", "-in", "key", "-RSAPublicKey_out"])).unwrap();
    admin.ok("PUT /v1/auth/issuers/ci", issuer_with(&pkcs1));
    assert_accepted(&server, &sign("RS256", "-sign", "key"));
}
