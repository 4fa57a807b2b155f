//! The parts of the state that a request can wait for.

use super::leases::claims::waiting_key;
use store::{NextWrite, Published, Tree};

/// What a waiting request reads again when it is woken.
#[derive(Clone, Copy, Debug)]
pub enum Awaited<'a> {
    Key(&'a [u8]),
    /// A place in a lock's queue. It changes when it gets the lock or is removed.
    QueuedClaim {
        name: &'a [u8],
        ticket: u64,
    },
}

impl Awaited<'_> {
    pub fn next_write(self, published: &Published) -> NextWrite {
        match self {
            Self::Key(key) => published.next_write(Tree::Kv, key),
            Self::QueuedClaim { name, ticket } => {
                published.next_write(Tree::Meta, &waiting_key(name, ticket))
            }
        }
    }
}
