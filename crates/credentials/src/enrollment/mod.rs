//! Join tokens, and how a machine redeems one. The callers do all I/O and read the clock, so the
//! server and the simulator share these decisions.

mod creator;
mod join;
mod provisional;
mod records;

use crate::pki::PkiError;
pub use creator::Creator;
pub use join::{JoinRequest, JoinStep};
pub use provisional::provisional_chain;
pub use records::{Records, TokenRecord, token_hash, token_id};

/// Why a request was rejected. The message is meant for the operator.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EnrollmentError {
    #[error("this cluster has no CA, because `mmapd init` did not create it")]
    NoCa,
    #[error("this node does not have the CA's key; if no voter has, run `mmapctl ca rotate`")]
    NoCaKey,
    #[error("{0}; try another member")]
    CannotEndorse(String),
    #[error("{actual} join tokens exceed the limit of {limit}")]
    TooManyTokens { limit: u64, actual: u64 },
    #[error("no valid join token has this ID")]
    NoSuchToken,
    #[error(
        "the join token is expired, revoked or already used, or its creator lost access; create \
         another with `mmapctl join-token create`"
    )]
    InvalidToken,
    #[error("url: other nodes cannot connect to {0}")]
    UnusableUrl(String),
    #[error("node {0} was removed or belongs to another cluster; join with an empty directory")]
    NotAMember(u64),
    #[error("member {id} already has the URL {url}; to take its place, pass --replace {id}")]
    UrlInUse { id: u64, url: String },
    #[error("there is no other member {0} to replace")]
    NothingToReplace(u64),
    #[error("this directory belongs to member {0}; to replace it, join with an empty directory")]
    ReplacesItself(u64),
    #[error("member {0} is still running; stop it first")]
    StillRunning(u64),
    #[error(
        "this directory is a copy of member {id}, which is running at {url}; join with an empty \
         directory, or stop that member first to move it"
    )]
    Duplicate { id: u64, url: String },
}

impl From<PkiError> for EnrollmentError {
    fn from(error: PkiError) -> Self {
        Self::CannotEndorse(error.to_string())
    }
}
