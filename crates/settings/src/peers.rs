//! Parses the initial members of a cluster, as TOML tables or as `ID=URL`.

use std::fmt;

use serde::de::value::{MapAccessDeserializer, SeqAccessDeserializer};
use serde::de::{Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

use super::{Peer, listed};

const EXAMPLE: &str = "{ id = 1, url = \"http://10.0.0.1:3001\" }";

impl Peer {
    /// Reads `ID=URL`.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (id, url) = text.split_once('=')?;
        // TOML has no larger numbers.
        let id = id.trim().parse::<u64>().ok().filter(|id| i64::try_from(*id).is_ok())?;
        Some(Self { id, url: url.trim().to_owned() })
    }

    fn read<E: Error>(text: &str) -> Result<Self, E> {
        let why = || format!("{text:?} is not ID=URL; write for example 2=http://10.0.0.2:3001");
        Self::parse(text).ok_or_else(|| E::custom(why()))
    }
}

impl<'de> Deserialize<'de> for Peer {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Fields {
            #[serde(deserialize_with = "super::spelling::number")]
            id: u64,
            url: String,
        }
        struct Either;
        impl<'de> Visitor<'de> for Either {
            type Value = Peer;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "a member, such as {EXAMPLE}")
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<Peer, E> {
                Peer::read(text)
            }

            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Peer, A::Error> {
                let Fields { id, url } = Fields::deserialize(MapAccessDeserializer::new(map))?;
                Ok(Peer { id, url })
            }
        }
        input.deserialize_any(Either)
    }
}

/// Reads a list of members, also as text with commas.
pub(super) fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<Peer>, D::Error> {
    struct List;
    impl<'de> Visitor<'de> for List {
        type Value = Vec<Peer>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            write!(f, "a list of members, such as [{EXAMPLE}]")
        }

        fn visit_str<E: Error>(self, text: &str) -> Result<Vec<Peer>, E> {
            listed(text).map(Peer::read).collect()
        }

        fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<Vec<Peer>, A::Error> {
            Vec::deserialize(SeqAccessDeserializer::new(list))
        }
    }
    input.deserialize_any(List)
}
