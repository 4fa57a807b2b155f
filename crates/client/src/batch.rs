//! Batches: many independent writes in one request.

use bytes::BytesMut;
use reqwest::Method;
use serde_json::{Value, json};

use super::call::{Call, Kind};
use super::error::{Error, Problem};
use super::origin::Use;
use super::ranges::JsonLines;
use super::transport::Client;
use super::txn::Op;
use api::answers::BatchAnswer;

/// The result of one write of a batch.
#[derive(Clone, Debug)]
pub enum Done {
    /// A key was written.
    Put {
        /// The revision of the write.
        revision: u64,
        /// The revision that created the key.
        create_revision: u64,
        /// The number of writes since its creation.
        version: u64,
    },
    /// A key was deleted.
    Deleted {
        /// 1, or 0 if the key did not exist.
        deleted: u64,
        /// The revision of the change, or that of the store if the key did not exist.
        revision: u64,
    },
    /// The write was rejected. Its `outcome` says whether it may have been applied.
    Refused(Box<Problem>),
}

/// The result of a batch.
#[derive(Debug)]
pub struct BatchResult {
    /// The results of the first writes, in order. The service ends a batch early after a line that
    /// it cannot parse, after an entry that is rejected as a whole, and after an entry whose
    /// outcome is unknown. The last result then contains the reason.
    pub done: Vec<Done>,
    /// How many writes were sent. If `broken` is `None`, those without a result were not applied.
    pub sent: usize,
    /// Why results are missing. Writes without a result may have been applied.
    pub broken: Option<Error>,
}

impl BatchResult {
    /// Were all writes applied?
    #[must_use]
    pub fn is_done(&self) -> bool {
        let refused = self.done.iter().any(|done| matches!(done, Done::Refused(_)));
        self.done.len() == self.sent && !refused && self.broken.is_none()
    }
}

/// A batch that is being assembled. Each write can have its own condition.
#[derive(Clone, Debug)]
pub struct Batch {
    client: Client,
    call: Call,
    body: BytesMut,
    count: usize,
}

impl Client {
    /// Starts a batch of independent writes, which are sent in one request. The client does not
    /// retry it. You can retry the batch, or the rest of it, if its conditions make that safe.
    ///
    /// ```no_run
    /// # async fn example(client: mmapd_client::Client) -> Result<(), mmapd_client::Error> {
    /// let mut batch = client.batch();
    /// for number in 0..1000 {
    ///     batch = batch.put(format!("item/{number}"), "new");
    /// }
    /// let result = batch.delete("item/7").send().await?;
    /// assert!(result.is_done());
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn batch(&self) -> Batch {
        let call = Call::new(Method::POST, "/v1/batch", Kind::SendOnce);
        Batch { client: self.clone(), call, body: BytesMut::new(), count: 0 }
    }
}

/// The condition of one write of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum If {
    /// The key does not exist.
    Absent,
    /// The key exists.
    Exists,
    /// This revision last wrote the key.
    Revision(u64),
}

impl If {
    /// The JSON field that expresses this condition.
    fn field(self) -> (&'static str, Value) {
        match self {
            Self::Absent => ("if_none_match", "*".into()),
            Self::Exists => ("if_match", "*".into()),
            Self::Revision(revision) => ("if_match", json!([revision])),
        }
    }
}

impl Batch {
    /// The number of writes in the batch.
    #[must_use]
    pub fn len(&self) -> usize {
        self.count
    }

    /// Is the batch empty?
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Writes a key.
    #[must_use]
    pub fn put(self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        self.op(&Op::put(key, value))
    }

    /// Deletes a key.
    #[must_use]
    pub fn delete(self, key: impl AsRef<[u8]>) -> Self {
        self.op(&Op::delete(key))
    }

    /// Adds a put of one key, with its time to live, lease and content type, or a delete of one
    /// key. The service rejects operations that only transactions support.
    #[must_use]
    pub fn op(mut self, op: &Op) -> Self {
        self.call = op.add_origin(&self.client, self.call);
        let line = op.clone().into_json(&self.client.scope);
        self.body.extend_from_slice(&serde_json::to_vec(&line).expect("plain data"));
        self.body.extend_from_slice(b"\n");
        self.count += 1;
        self
    }

    /// Adds an operation as [`Batch::op`] does. It happens if the condition holds.
    #[must_use]
    pub fn op_if(mut self, op: &Op, when: If) -> Self {
        if matches!(when, If::Revision(_)) {
            self.call = self.call.origin(Use::Condition, self.client.cluster_id());
        }
        let (name, condition) = when.field();
        self.op(&op.clone().with(name, condition))
    }

    /// Writes a key if the condition holds.
    #[must_use]
    pub fn put_if(self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, when: If) -> Self {
        self.op_if(&Op::put(key, value), when)
    }

    /// Deletes a key if the condition holds.
    #[must_use]
    pub fn delete_if(self, key: impl AsRef<[u8]>, when: If) -> Self {
        self.op_if(&Op::delete(key), when)
    }

    /// Sends the batch. This succeeds even if individual writes are rejected; see [`BatchResult`].
    pub async fn send(self) -> Result<BatchResult, Error> {
        let call = Call { body: self.body.freeze(), ..self.call };
        let call = call.header("content-type", "application/x-ndjson");
        let answer = self.client.stream(call).await?;
        let mut lines = JsonLines::new(answer.rest);
        let mut done = Vec::new();
        let broken = loop {
            match lines.next().await.and_then(|line| line.as_deref().map(read).transpose()) {
                Ok(Some(Answered::Done(one))) => done.push(one),
                Ok(Some(Answered::End)) => break None,
                Ok(None) => break Some(Error::Broken("the response has no last line".into())),
                Err(error) => break Some(error),
            }
        };
        Ok(BatchResult { done, sent: self.count, broken })
    }
}

enum Answered {
    Done(Done),
    End,
}

fn read(line: &[u8]) -> Result<Answered, Error> {
    let wrong = |error| Error::Unexpected(format!("invalid batch response: {error}"));
    Ok(match serde_json::from_slice(line).map_err(wrong)? {
        BatchAnswer::Put { revision, create_revision, version, .. } => {
            Answered::Done(Done::Put { revision, create_revision, version })
        }
        BatchAnswer::Deleted { deleted, revision, .. } => {
            Answered::Done(Done::Deleted { deleted, revision })
        }
        BatchAnswer::Refused(line) => Answered::Done(Done::Refused(Box::new(line.problem.into()))),
        BatchAnswer::End { .. } => Answered::End,
    })
}
