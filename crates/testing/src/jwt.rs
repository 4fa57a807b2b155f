//! Signs JWTs with ES256.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use serde_json::{Value, json};

/// The private keys 1, 2 and 3 of P-256. They are fixed, because the simulator stores the public keys.
pub const SIGNERS: [Signer; 3] = [
    Signer {
        scalar: 1,
        x: "axfR8uEsQkf4vOblY6RA8ncDfYEt6zOg9KE5RdiYwpY",
        y: "T-NC4v4af5uO5-tKfA-eFivOM1drMV7Oy7ZAaDe_UfU",
    },
    Signer {
        scalar: 2,
        x: "fPJ7GI0DT36KUjgDBLUaw8CJaeJ38hs1pgtI_EdmmXg",
        y: "B3dVENuO0EApPZrGn3Qw27p9reY86YIpngS3nSJ4c9E",
    },
    Signer {
        scalar: 3,
        x: "Xsvk0aYzCkTI9--VHUvxZebGtyHvramF-0FmG8bn_Ww",
        y: "hzRkDEmY_343SwbOGmSi7NgqsDY4T7g9mnmxJ6J9UDI",
    },
];

/// A signing key of an issuer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Signer {
    scalar: u8,
    x: &'static str,
    y: &'static str,
}

impl Signer {
    /// The key's ID.
    #[must_use]
    pub fn kid(self) -> String {
        format!("key-{}", self.scalar)
    }

    /// The public key.
    #[must_use]
    pub fn jwk(self) -> Value {
        json!({"kty": "EC", "crv": "P-256", "kid": self.kid(), "x": self.x, "y": self.y})
    }

    /// A token with the usual header. Its signature differs on every call.
    #[must_use]
    pub fn token(self, claims: &Value) -> String {
        self.sign(&signing_input(&json!({"alg": "ES256", "kid": self.kid()}), claims))
    }

    /// Appends the signature to a [`signing_input`].
    #[must_use]
    pub fn sign(self, input: &str) -> String {
        let [x, y] = [self.x, self.y].map(|it| URL_SAFE_NO_PAD.decode(it).expect("base64url"));
        let public = [vec![4], x, y].concat();
        let private = [&[0; 31][..], &[self.scalar]].concat();
        let (algorithm, random) = (&ECDSA_P256_SHA256_FIXED_SIGNING, SystemRandom::new());
        let key =
            EcdsaKeyPair::from_private_key_and_public_key(algorithm, &private, &public, &random);
        let signature = key.expect("a valid key").sign(&random, input.as_bytes());
        format!("{input}.{}", base64url(signature.expect("random numbers")))
    }
}

/// The first two parts of a token.
#[must_use]
pub fn signing_input(header: &Value, claims: &Value) -> String {
    [header, claims].map(|part| base64url(part.to_string())).join(".")
}

/// Encodes one part of a token.
pub fn base64url(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}
