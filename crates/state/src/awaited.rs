//! The parts of the state that a request can wait for.

use super::leases::claims::{lock_key, waiting_key};
use super::leases::lines::place_key;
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
    /// A place in the line of a prefix. It changes when it gets a key or is removed.
    PlaceInLine {
        prefix: &'a [u8],
        ticket: u64,
    },
    /// The keys with this prefix.
    KeysBelow(&'a [u8]),
    /// The holders of the locks with this prefix.
    LocksBelow(&'a [u8]),
}

impl Awaited<'_> {
    pub fn next_write(self, published: &Published) -> NextWrite {
        match self {
            Self::Key(key) => published.next_write(Tree::Kv, key),
            Self::QueuedClaim { name, ticket } => {
                published.next_write(Tree::Meta, &waiting_key(name, ticket))
            }
            Self::PlaceInLine { prefix, ticket } => {
                published.next_write(Tree::Meta, &place_key(prefix, ticket))
            }
            Self::KeysBelow(prefix) => published.next_write_below(Tree::Kv, prefix),
            Self::LocksBelow(prefix) => published.next_write_below(Tree::Meta, &lock_key(prefix)),
        }
    }
}
