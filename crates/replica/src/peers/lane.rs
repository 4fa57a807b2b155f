//! One lane to one peer: a queue, and the connection that sends its packets.
//!
//! A connection can hang although both nodes work, for example in a proxy between them. Who only
//! sends does not notice that. So a stream ends after some seconds, the peer answers that it has read
//! all of it, and the next stream begins. Without that answer the lane takes a new connection.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use hyper::body::{Body, Frame};
use hyper::{HeaderMap, Response};
use reqwest::RequestBuilder;
use tokio::sync::mpsc;

use super::connection::Connection;
use super::{Dialer, Lost, PacketParts};
use crate::repoll::SharedTask;
use raft::types::NodeId;
use telemetry::metrics::VERSION;

/// Pauses between attempts to connect. The first ones are short, so that a restarted peer is
/// connected again soon.
const BACKOFF: [Duration; 5] = [
    Duration::from_millis(20),
    Duration::from_millis(50),
    Duration::from_millis(100),
    Duration::from_millis(200),
    Duration::from_millis(400),
];
/// An election message that takes longer is out of date.
const VOTE_TIMEOUT: Duration = Duration::from_secs(1);
/// After this time a stream ends, behind its next packet. A packet that comes before the peer has
/// answered waits for that, so it must not happen often.
const STREAM_TIME: Duration = Duration::from_secs(10);
/// How long the peer may take to answer the end of a stream, and the connection to take a packet,
/// beside the time for the bytes that are still under way.
const HANG_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a lane looks whether its connection hangs.
const HANG_POLL: Duration = Duration::from_secs(1);
/// The most bytes that the buffers of a connection hold, and the bytes a second of a slow network.
const UNDER_WAY_MAX: u64 = 8 << 20;
const SLOW_RATE: u64 = 128 << 10;
/// After this many failures in a row, the stream tries another URL once.
const ALTERNATE_EVERY: usize = 4;

/// Where packets enter a lane.
pub(super) struct Queue {
    pub(super) packets: mpsc::Sender<PacketParts>,
    /// Writes them to the connection.
    pub(super) task: Arc<SharedTask>,
}

impl Queue {
    /// Writes a short packet at once if the connection has room. `false`: the queue is full.
    pub(super) fn push(&self, packet: PacketParts) -> bool {
        let is_short = packet.len() == 1;
        let push = || self.packets.try_send(packet).is_ok();
        if is_short { self.task.poll_after(push) } else { push() }
    }
}

#[derive(Clone)]
pub(super) struct Lane {
    pub(super) peer: NodeId,
    /// The URL of the peer, followed by others where it may be.
    pub(super) urls: Vec<String>,
    pub(super) cluster: u128,
    pub(super) client: Dialer,
    pub(super) sender_url: String,
    pub(super) lost: Arc<dyn Lost>,
}

impl Lane {
    fn request(&self, url: &str, route: &str) -> RequestBuilder {
        let request = self.client.post(format!("{url}/v1/raft/{route}"));
        request.header(super::SENDER_URL, &self.sender_url).header(super::SENDER_VERSION, VERSION)
    }

    /// Reports it if a node of another cluster refused the request.
    fn report_other_cluster(&self, headers: &HeaderMap) {
        let cluster = headers.get(super::CLUSTER).and_then(|id| id.to_str().ok());
        let cluster = cluster.and_then(|id| u128::from_str_radix(id, 16).ok());
        if let Some(cluster) = cluster.filter(|cluster| *cluster != self.cluster) {
            self.lost.other_cluster(cluster);
        }
    }

    /// The URL for the next attempt.
    fn next_url(&self, failures: usize) -> &str {
        let round = failures / ALTERNATE_EVERY;
        let others = self.urls.len() - 1;
        let is_alternate = others > 0 && failures % ALTERNATE_EVERY == ALTERNATE_EVERY - 1;
        &self.urls[if is_alternate { 1 + round % others } else { 0 }]
    }

    /// Keeps one streaming request open while there are packets. Ends when the sender of the queue
    /// is dropped.
    pub(super) async fn run(self, queue: mpsc::Receiver<PacketParts>, task: Arc<SharedTask>) {
        let connection = Connection::new(Arc::clone(&task));
        tokio::select! {
            () = self.send_streams(queue, connection) => {}
            () = task.run() => {}
        }
    }

    async fn send_streams(
        &self,
        mut queue: mpsc::Receiver<PacketParts>,
        mut connection: Connection,
    ) {
        let mut failures = 0;
        // Connect only once there is a packet to send.
        while let Some(first) = queue.recv().await {
            let shared = Arc::new(Mutex::new(Stream::new(queue, first)));
            let body = reqwest::Body::wrap(StreamBody(shared.clone()));
            let url = self.next_url(failures);
            let request = self.request(url, "append").body(body);
            let response = tokio::select! {
                result = connection.send(request, self.client.certificates.now()) => result.ok(),
                () = hangs(&shared) => {
                    telemetry::log!(DEBUG, peer = %self.peer, %url, "a connection hangs");
                    self.client.forget_connections();
                    None
                }
            };
            let status = response.as_ref().map(Response::status);
            let refused = status.filter(|status| !status.is_success());
            if let (Some(response), Some(status)) = (&response, refused) {
                self.report_other_cluster(response.headers());
                telemetry::log!(WARN, peer = %self.peer, %url, %status, "peer refused our stream");
            }
            drop(response);
            let Some((rest, progress)) = reclaim(&shared) else { return };
            queue = rest;
            let is_refused = refused.is_some();
            failures = if progress.taken_at.is_some() && !is_refused { 0 } else { failures + 1 };
            if status.is_some() && !is_refused && progress.ended_at.is_some() {
                continue; // the peer has read everything
            }
            connection.close();
            // The queued packets are out of date by now. The protocol sends again what is still
            // needed.
            while queue.try_recv().is_ok() {}
            self.lost.lost(self.peer);
            let step = failures.min(BACKOFF.len() - 1);
            tokio::time::sleep(BACKOFF[step]).await;
            while queue.try_recv().is_ok() {}
        }
    }

    /// Sends each election message as its own request, one after the other.
    pub(super) async fn run_votes(self, mut queue: mpsc::Receiver<PacketParts>) {
        while let Some(packet) = queue.recv().await {
            let body = Bytes::from(packet.concat());
            for url in &self.urls {
                let request = self.request(url, "vote").timeout(VOTE_TIMEOUT).body(body.clone());
                match request.send().await {
                    Err(error) => {
                        telemetry::log!(DEBUG, peer = %self.peer, %error, "an election message was lost");
                    }
                    Ok(response) if !response.status().is_success() => {
                        self.report_other_cluster(response.headers());
                        let status = response.status();
                        telemetry::log!(WARN, peer = %self.peer, %url, %status, "peer refused our message");
                    }
                    Ok(response) => {
                        if response.headers().contains_key(super::STRANGER) {
                            self.lost.disowned();
                        }
                        break;
                    }
                }
            }
        }
    }
}

/// Returns when the peer does not answer the end of a stream, or when the connection takes no packet
/// although there is one.
async fn hangs(shared: &Mutex<Stream>) {
    loop {
        tokio::time::sleep(HANG_POLL).await;
        let stream = shared.lock().unwrap_or_else(PoisonError::into_inner);
        let progress = stream.progress;
        let is_waiting = !stream.queue.is_empty() || !stream.parts.is_empty();
        drop(stream);
        let taken_at = progress.taken_at.unwrap_or(progress.begun_at);
        let since = progress.ended_at.or_else(|| is_waiting.then_some(taken_at));
        let under_way = Duration::from_secs(progress.bytes.min(UNDER_WAY_MAX) / SLOW_RATE);
        if since.is_some_and(|since| since.elapsed() > HANG_TIMEOUT + under_way) {
            return;
        }
    }
}

/// Takes the queue back after a request. The request is finished when this is called, so no other
/// task holds the lock for long. `None`: the lane has ended.
fn reclaim(shared: &Mutex<Stream>) -> Option<(mpsc::Receiver<PacketParts>, Progress)> {
    let mut stream = shared.lock().unwrap_or_else(PoisonError::into_inner);
    let (_, closed) = mpsc::channel(1);
    let queue = std::mem::replace(&mut stream.queue, closed);
    stream.parts.clear();
    (!queue.is_closed() || !queue.is_empty()).then_some((queue, stream.progress))
}

/// How far a stream has got.
#[derive(Clone, Copy, Debug)]
struct Progress {
    begun_at: Instant,
    /// When the connection last took a part of a packet.
    taken_at: Option<Instant>,
    /// When the stream ended because of its age.
    ended_at: Option<Instant>,
    /// What the connection took.
    bytes: u64,
}

struct Stream {
    queue: mpsc::Receiver<PacketParts>,
    /// The parts of the current packet that were not sent yet.
    parts: VecDeque<Bytes>,
    progress: Progress,
    /// A packet was just sent. An idle stream goes on, or its end would delay the next packet.
    is_behind_packet: bool,
}

impl Stream {
    fn new(queue: mpsc::Receiver<PacketParts>, first: PacketParts) -> Self {
        let begun_at = Instant::now();
        let progress = Progress { begun_at, taken_at: None, ended_at: None, bytes: 0 };
        Self { queue, parts: first.into(), progress, is_behind_packet: false }
    }
}

/// The body of one request.
struct StreamBody(Arc<Mutex<Stream>>);

impl Body for StreamBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let mut stream = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        if stream.parts.is_empty() {
            if stream.is_behind_packet && now - stream.progress.begun_at >= STREAM_TIME {
                stream.progress.ended_at = Some(now);
                return Poll::Ready(None);
            }
            match stream.queue.poll_recv(context) {
                Poll::Ready(Some(packet)) => stream.parts = packet.into(),
                Poll::Ready(None) => return Poll::Ready(None),
                Poll::Pending => {
                    stream.is_behind_packet = false;
                    return Poll::Pending;
                }
            }
        }
        let part = stream.parts.pop_front().unwrap_or_default();
        (stream.progress.taken_at, stream.is_behind_packet) = (Some(now), true);
        stream.progress.bytes += part.len() as u64;
        Poll::Ready(Some(Ok(Frame::data(part))))
    }
}
