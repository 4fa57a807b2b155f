//! Tokens and their hashes.

use std::fmt;
use std::sync::{Mutex, PoisonError};

use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

/// The prefix of every token, so that people and secret scanners recognise it.
pub(super) const MARK: &str = "mmapd_";
/// The suffix of tokens that the cluster has issued.
const ACCOUNT_MARK: &str = "_c";

/// The SHA-256 of a token.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Hash([u8; 32]);

impl Hash {
    #[must_use]
    pub fn of(bytes: &[u8]) -> Self {
        Self(Sha256::digest(bytes).into())
    }

    /// Parses 64 hex digits.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        hex::FromHex::from_hex(text).ok().map(Self)
    }

    /// Compares in constant time.
    #[must_use]
    pub fn equals(&self, other: &Self) -> bool {
        self.0.ct_eq(&other.0).into()
    }
}

impl fmt::Display for Hash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for Hash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Hash({:02x}{:02x}..)", self.0[0], self.0[1])
    }
}

/// A new token: 256 random bits, in characters that need no escaping.
///
/// # Errors
/// The system has no random numbers.
pub fn new_token() -> Result<String, getrandom::Error> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes)?;
    Ok(format!("{MARK}{}", hex::encode(bytes)))
}

/// Like [`new_token`], for a replicated token or a login.
pub fn new_account_token() -> Result<String, getrandom::Error> {
    Ok(new_token()? + ACCOUNT_MARK)
}

/// Whether the cluster may have issued this token, so that a node that does not know it may only
/// be behind.
#[must_use]
pub fn is_account_token(token: &str) -> bool {
    token.ends_with(ACCOUNT_MARK) && token.starts_with(MARK)
}

/// The token in an `Authorization` header.
#[must_use]
pub fn bearer_token(credentials: &str) -> Option<&str> {
    let (scheme, token) = credentials.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// What the `Authorization` header of a request contains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Bearer {
    Absent,
    /// Credentials of another scheme.
    Other,
    Token(Hash),
}

impl Bearer {
    #[must_use]
    pub fn of(header: Option<&[u8]>) -> Self {
        let Some(header) = header else { return Self::Absent };
        let text = str::from_utf8(header).ok().filter(|text| text.is_ascii());
        let token = text.and_then(bearer_token);
        token.map_or(Self::Other, |token| Self::Token(Hash::of(token.as_bytes())))
    }
}

/// The longest header that [`LastBearer`] remembers. Generated tokens are shorter.
const REMEMBERED_MAX: usize = 96;

/// The latest `Authorization` header of a connection, so that a repeated token is hashed only once.
/// The hash is still looked up for each request, so a revocation takes effect at once.
#[derive(Default)]
pub struct LastBearer(Mutex<Option<ParsedHeader>>);

struct ParsedHeader {
    padded: [u8; REMEMBERED_MAX],
    length: usize,
    bearer: Bearer,
}

impl LastBearer {
    /// Returns the same as [`Bearer::of`].
    pub fn parse(&self, header: Option<&[u8]>) -> Bearer {
        let Some(given) = header.filter(|it| it.len() <= REMEMBERED_MAX) else {
            return Bearer::of(header);
        };
        let mut padded = [0; REMEMBERED_MAX];
        padded[..given.len()].copy_from_slice(given);
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(ParsedHeader { padded: known, length, bearer }) = &*last {
            // In constant time, because a proxy sends the tokens of all its clients on one connection.
            let difference = known.iter().zip(&padded).fold(0, |bits, (a, b)| bits | (a ^ b));
            if bool::from(difference.ct_eq(&0)) && *length == given.len() {
                return bearer.clone();
            }
        }
        let bearer = Bearer::of(header);
        *last = Some(ParsedHeader { padded, length: given.len(), bearer: bearer.clone() });
        bearer
    }
}

impl fmt::Debug for LastBearer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LastBearer").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_are_those_of_everybody() {
        let want = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        let hash = Hash::of(b"abc");
        assert_eq!(hash.to_string(), want);
        assert!(Hash::parse(want).expect("hex").equals(&hash));
        assert!(Hash::parse(&want.to_uppercase()).expect("hex").equals(&hash));
        assert_eq!(Hash::parse(&want[..63]), None);
        assert_eq!(Hash::parse(&want.replace('b', "g")), None);
        assert!(!format!("{hash:?}").contains("f01c"), "not shown in full");
    }

    #[test]
    fn no_two_tokens_are_alike() {
        let (one, two) = (new_token().expect("chance"), new_token().expect("chance"));
        assert!(one != two && one.len() == MARK.len() + 64 && one.is_ascii());
    }

    #[test]
    fn a_remembered_header_changes_no_result() {
        let long = format!("Bearer {}", "a".repeat(REMEMBERED_MAX));
        let headers = [
            "Bearer a",
            "Bearer b",
            "Bearer a\0",
            "bearer a",
            "Basic a",
            "",
            "Bearer \u{e4}",
            &long,
        ];
        let headers = headers.iter().map(|it| Some(it.as_bytes())).chain([None]);
        let last = LastBearer::default();
        for first in headers.clone() {
            for second in headers.clone() {
                assert_eq!(last.parse(first), Bearer::of(first));
                assert_eq!(last.parse(second), Bearer::of(second), "after {first:?}");
            }
        }
    }
}
