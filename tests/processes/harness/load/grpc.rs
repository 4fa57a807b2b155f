//! The operations of a worker as calls of etcd.

use std::sync::atomic::Ordering;

use etcd_proto::messages::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
    ResponseHeader, TxnRequest, TxnResponse,
};
use linear::{Action, Expect, Outcome};
use serde_json::json;

use super::Worker;
use crate::support::etcd::{Http2, message};

impl Worker<'_> {
    pub(super) fn over_grpc(&mut self, kind: u64, key: &str, value: &str) {
        let put = |expect| Action::Put { value: value.into(), expect };
        let (action, condition) = match (kind, self.known.get(key).cloned()) {
            (0, _) => (Action::delete(), None),
            (1, _) => (put(Some(Expect::Absent)), Some(0)),
            (2 | 3, Some((seen, at))) => (put(Some(Expect::Value(seen.into_bytes()))), Some(at)),
            (4 | 5, _) => (put(None), None),
            _ => (Action::Get, None),
        };
        let op = self.load.recorder.begin(self.id, key, action.clone());
        let Some(grpc) = self.grpc.take().or_else(|| Http2::try_to(self.addrs[self.at])) else {
            return self.give_up(op, Outcome::Failed);
        };
        let outcome = match call(&grpc, &action, condition, key, value) {
            Ok(outcome) => outcome,
            Err(why) if why == "14 etcdserver: no leader" => {
                return self.give_up(op, Outcome::Failed);
            }
            Err(_) => return self.give_up(op, Outcome::Unknown),
        };
        if let Outcome::Read { value: Some(value), revision: Some(at) } = &outcome {
            self.known.insert(key.to_owned(), (String::from_utf8_lossy(value).into_owned(), *at));
        } else if let (Action::Put { .. }, Outcome::Done { .. }) = (&action, &outcome) {
            self.load.acknowledged.fetch_add(1, Ordering::Relaxed);
        }
        self.load.over_grpc.fetch_add(1, Ordering::Relaxed);
        self.load.recorder.end(op, outcome);
        self.grpc = Some(grpc);
    }
}

/// `condition`: the revision that the key must have.
fn call(
    grpc: &Http2,
    action: &Action,
    condition: Option<u64>,
    key: &str,
    value: &str,
) -> Result<Outcome, String> {
    let fields = json!({"key": key, "value": value, "prev_kv": true});
    let done = |header: ResponseHeader, existed| Outcome::Done {
        revision: Some(header.revision.cast_unsigned()),
        existed: Some(existed),
    };
    Ok(if let Some(at) = condition {
        let compare = json!({"key": key, "target": "MOD", "mod_revision": at});
        let txn: TxnRequest =
            message(json!({"compare": [compare], "success": [{"request_put": fields}]}));
        let answer: TxnResponse = grpc.call("KV/Txn", &txn)?;
        if answer.succeeded { done(answer.header, at > 0) } else { Outcome::Mismatch }
    } else if let Action::Put { .. } = action {
        let answer: PutResponse = grpc.call("KV/Put", &message::<PutRequest>(fields))?;
        done(answer.header, answer.prev_kv.is_some())
    } else if let Action::Get = action {
        let mut answer: RangeResponse = grpc.call("KV/Range", &message::<RangeRequest>(fields))?;
        let (value, revision) =
            answer.kvs.pop().map(|it| (it.value.into(), it.mod_revision.cast_unsigned())).unzip();
        Outcome::Read { value, revision }
    } else {
        let answer: DeleteRangeResponse =
            grpc.call("KV/DeleteRange", &message::<DeleteRangeRequest>(fields))?;
        done(answer.header, answer.deleted == 1)
    })
}
