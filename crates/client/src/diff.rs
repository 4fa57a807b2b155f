//! The keys that differ between two revisions.

use percent_encoding::percent_decode_str;
use reqwest::Method;
use serde::Serialize;

use super::call::{Call, Kind};
use super::error::Error;
use super::origin::Use;
use super::transport::Client;
use super::types::Entry;
use api::answers::{self, DiffPage, Reason};

/// A key at two revisions. It exists in at least one of them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Difference {
    /// The key at the first revision.
    pub from: Option<Entry>,
    /// The key at the second revision.
    pub to: Option<Entry>,
    /// The cause of the key's last change between the two revisions, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<Reason>,
    /// The name of the caller who requested that change, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
}

impl Difference {
    /// A difference whose cause is unknown.
    #[must_use]
    pub fn new(from: Option<Entry>, to: Option<Entry>) -> Self {
        Self { from, to, reason: None, by: None }
    }
}

/// Reads differences in key order, a page at a time.
#[derive(Debug)]
pub struct Diff {
    client: Client,
    call: Call,
    to: Option<u64>,
    lifetimes: bool,
    /// The key before the next page; `None` after the last page.
    after: Option<Vec<u8>>,
    page: std::vec::IntoIter<answers::Difference>,
}

impl Client {
    /// Compares the keys with a prefix at revision `from` and at `to`, by default the newest.
    #[must_use]
    pub fn diff(&self, prefix: impl AsRef<[u8]>, from: u64, to: Option<u64>) -> Diff {
        let call = Call::new(Method::GET, "/v1/diff", Kind::Read);
        let call = call
            .query("prefix", self.scope.full(prefix))
            .number("from", from)
            .origin(Use::Position, self.cluster_id());
        Diff {
            client: self.clone(),
            call,
            to,
            lifetimes: false,
            after: Some(Vec::new()),
            page: Default::default(),
        }
    }
}

impl Diff {
    /// Also reports keys whose lease changed, or that gained or lost a TTL.
    #[must_use]
    pub fn lifetimes(self) -> Self {
        Self { lifetimes: true, ..self }
    }

    /// The next key that was created or deleted, or has another value or content type.
    pub async fn next(&mut self) -> Result<Option<Difference>, Error> {
        loop {
            if let Some(answers::Difference { from, to, reason, by }) = self.page.next() {
                let [from, to] = [from, to].map(|side| side.map(Entry::try_from).transpose());
                let mut difference = Difference { from: from?, to: to?, reason, by };
                self.client
                    .scope
                    .strip_entries(difference.from.iter_mut().chain(&mut difference.to));
                return Ok(Some(difference));
            }
            let Some(after) = &self.after else { return Ok(None) };
            let mut call = self.call.clone().query("after", after);
            if let Some(to) = self.to {
                call = call.number("to", to);
            }
            if self.lifetimes {
                call = call.query("lifetimes", "true");
            }
            let answer = self.client.answer(call).await?;
            let page: DiffPage = answer.read()?;
            self.call = self.call.clone().origin(Use::Position, answer.cluster);
            self.after = page.next.map(|next| percent_decode_str(&next).collect());
            (self.to, self.page) = (Some(page.to), page.items.into_iter());
        }
    }
}
