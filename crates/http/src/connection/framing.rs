//! Finds where requests end, by strict reading of the bytes of a connection. This prevents request
//! smuggling.
//!
//! hyper repairs ambiguous heads: it drops a `Content-Length` beside `Transfer-Encoding`, one of
//! two equal lengths, and codings before the last. A proxy in front may have read the same head
//! differently, and so a second request can be smuggled past it. A parsed request no longer shows
//! what hyper dropped, so this module checks the bytes before hyper gets them. If a head is
//! ambiguous, its last byte is replaced by one that no head may contain and nothing more is passed
//! on. hyper then answers 400 and closes the connection.
//!
//! Every point that hyper takes for the end of a request must be one here too, or a head would go
//! unchecked. So this parser is at least as strict as hyper, and input that it does not understand
//! ends the connection.

/// Bytes kept of each line. A longer line is rejected if its name affects the framing.
const LINE: usize = 48;
/// The longest request line. hyper rejects longer targets itself.
const TARGET: usize = 65_000;
/// Allowed neither in a head nor in the size of a chunk.
const POISON: u8 = 0;
/// The most digits of a `Content-Length` that always fit in 64 bits.
const DIGITS: usize = 19;

/// What the next byte is part of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// A line of the head.
    Head,
    /// A body or chunk with `left` bytes to come. A chunk ends with an empty line.
    Data {
        left: u64,
        is_chunk: bool,
    },
    /// The CR and LF after a chunk.
    ChunkCr,
    ChunkLf,
    /// The size of a chunk, with `digits` digits read so far.
    Size {
        size: u64,
        digits: usize,
    },
    /// A chunk extension, which is ignored.
    Extension {
        size: u64,
    },
    SizeLf {
        size: u64,
    },
    /// A line after the last chunk: its start, the rest of it, and its end.
    Trailer,
    TrailerRest,
    TrailerLf,
    EndLf,
    /// The input was not understood or is ambiguous.
    Lost,
}

/// The parser.
#[derive(Debug)]
pub(crate) struct Framing {
    state: State,
    line: [u8; LINE],
    /// Bytes of the line so far, including those that were not kept.
    length: usize,
    /// A line of this head that is not empty has arrived, the request line included.
    began: bool,
    /// The body that the head announced.
    body: Option<Body>,
    heads: u64,
    /// The limits on a head.
    bytes_max: u64,
    headers_max: u32,
    /// The size of this head so far.
    size: HeadSize,
    /// The head that was cut off at a limit.
    cut: Option<CutHead>,
}

#[derive(Clone, Copy, Debug, Default)]
struct HeadSize {
    bytes: u64,
    /// Complete lines, including the request line.
    lines: u32,
}

/// A head that exceeds a limit. hyper gets only its beginning, as a request that is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CutHead {
    /// The head is too long. Contains the bytes received so far.
    Bytes(u64),
    /// It has more headers than allowed.
    Lines,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Body {
    Sized(u64),
    Chunked,
}

impl Framing {
    /// A parser with these limits on the bytes and headers of a request head.
    pub(crate) fn new(bytes_max: u64, headers_max: u32) -> Self {
        Self {
            state: State::Head,
            line: [0; LINE],
            length: 0,
            began: false,
            body: None,
            heads: 0,
            bytes_max,
            headers_max,
            size: HeadSize::default(),
            cut: None,
        }
    }

    /// The head that was cut off, if one was. It is the last one.
    pub(crate) fn cut(&self) -> Option<CutHead> {
        self.cut
    }

    /// Whether every request that began has arrived to its end.
    pub(crate) fn is_between(&self) -> bool {
        self.state == State::Head && self.size.bytes == 0
    }

    /// Whether a head or chunk was rejected. Then the connection is over.
    pub(crate) fn is_lost(&self) -> bool {
        self.state == State::Lost
    }

    /// The number of complete heads so far.
    pub(crate) fn heads(&self) -> u64 {
        self.heads
    }

    /// Whether more arrived than the heads of `requests` requests.
    pub(crate) fn has_more_than(&self, requests: u64) -> bool {
        self.heads != requests || self.began || self.is_lost()
    }

    /// Bytes to pass on after the last ones, once. hyper parses a head that came in parts again only
    /// when it seems complete. A chunk needs nothing more.
    pub(crate) fn closing_bytes(&mut self) -> &'static [u8] {
        let is_begun = std::mem::take(&mut self.began) || self.cut.is_some();
        if !self.is_lost() || !is_begun || std::mem::take(&mut self.size.bytes) == 0 {
            return b"";
        }
        match (self.cut, self.size.lines, self.length) {
            (None, ..) => b"\r\n\r\n",
            (Some(_), 0, _) => b" HTTP/1.1\r\n\r\n",
            (Some(_), _, 0) => b"\r\n",
            // The line may have been cut within its name.
            (Some(_), ..) => b":\r\n\r\n",
        }
    }

    /// Whether the head exceeds a limit with this byte. It is never cut within a line end.
    fn exceeds(&self, byte: u8) -> Option<CutHead> {
        let is_end = matches!(byte, b'\r' | b'\n');
        let HeadSize { bytes, lines } = self.size;
        if is_end || self.state != State::Head {
            None
        } else if lines == 0 && self.length >= TARGET {
            Some(CutHead::Bytes(bytes))
        } else if self.length == 0 && lines > self.headers_max {
            Some(CutHead::Lines)
        } else if bytes >= self.bytes_max {
            Some(CutHead::Bytes(bytes))
        } else {
            None
        }
    }

    /// Checks bytes that arrived, and returns how many of them may be passed on. If that is not
    /// all, the head is cut off there, or the last of them was replaced by [`POISON`].
    pub(crate) fn check(&mut self, bytes: &mut [u8]) -> usize {
        let mut at = 0;
        while at < bytes.len() {
            if let State::Data { left, is_chunk } = self.state {
                let rest = (bytes.len() - at) as u64;
                let taken = left.min(rest);
                at += usize::try_from(taken).unwrap_or(bytes.len());
                self.state = match (left - taken, is_chunk) {
                    (0, true) => State::ChunkCr,
                    (0, false) => State::Head,
                    (left, is_chunk) => State::Data { left, is_chunk },
                };
                continue;
            }
            if let Some(cut) = self.exceeds(bytes[at]) {
                self.cut = Some(cut);
                self.state = State::Lost;
                return at;
            }
            self.state = if self.state == State::Head {
                self.head(bytes[at])
            } else {
                chunked(self.state, bytes[at])
            };
            if self.state == State::Lost {
                bytes[at] = POISON;
                return at + 1;
            }
            at += 1;
            if self.length > 0 {
                at += self.continue_line(&bytes[at..]);
            }
        }
        at
    }

    /// Fast path for [`Self::head`]: consumes the rest of a line up to any limit, and returns the
    /// number of bytes.
    fn continue_line(&mut self, bytes: &[u8]) -> usize {
        let room =
            usize::try_from(self.bytes_max.saturating_sub(self.size.bytes)).unwrap_or(usize::MAX);
        let room = room.min(TARGET.saturating_sub(self.length)).min(bytes.len());
        let taken = memchr::memchr(b'\n', &bytes[..room]).unwrap_or(room);
        if let Some(free) = self.line.get_mut(self.length..) {
            let kept = free.len().min(taken);
            free[..kept].copy_from_slice(&bytes[..kept]);
        }
        self.length += taken;
        self.size.bytes += taken as u64;
        taken
    }

    fn head(&mut self, byte: u8) -> State {
        self.size.bytes += 1;
        if byte != b'\n' {
            if let Some(kept) = self.line.get_mut(self.length) {
                *kept = byte;
            }
            self.length += 1;
            return State::Head;
        }
        let length = std::mem::take(&mut self.length);
        let line = &self.line[..length.min(LINE)];
        if line.is_empty() || (line == b"\r" && length == 1) {
            // Empty lines before a request line are ignored.
            self.size = HeadSize::default();
            if !std::mem::take(&mut self.began) {
                return State::Head;
            }
            self.heads += 1;
            return match self.body.take() {
                None | Some(Body::Sized(0)) => State::Head,
                Some(Body::Sized(left)) => State::Data { left, is_chunk: false },
                Some(Body::Chunked) => State::Size { size: 0, digits: 0 },
            };
        }
        self.size.lines += 1;
        if !self.began {
            // The request line says nothing about the body.
            self.began = true;
            return State::Head;
        }
        let body = match framing_of(line, length > LINE) {
            LineMeaning::Nothing => return State::Head,
            LineMeaning::Ambiguous => return State::Lost,
            LineMeaning::This(body) => body,
        };
        match self.body.replace(body) {
            None => State::Head,
            Some(_) => State::Lost,
        }
    }
}

/// What a header line says about the body.
enum LineMeaning {
    Nothing,
    This(Body),
    Ambiguous,
}

fn framing_of(line: &[u8], is_cut: bool) -> LineMeaning {
    // Only `Content-Length` and `Transfer-Encoding` affect the framing.
    if !matches!(line.trim_ascii_start().first(), Some(b'c' | b'C' | b't' | b'T')) {
        return LineMeaning::Nothing;
    }
    // hyper rejects names that end in blanks and lines that begin with them. Here they count as the
    // header that another server might take them for.
    let name = line.split(|byte| *byte == b':').next().unwrap_or_default().trim_ascii();
    let value = line.get(line.len().min(name.len() + 1)..).unwrap_or_default();
    let is = |wanted: &str| name.eq_ignore_ascii_case(wanted.as_bytes());
    let sized = is("content-length");
    let coded = is("transfer-encoding");
    if !sized && !coded {
        return LineMeaning::Nothing;
    }
    let exact = line.get(name.len()) == Some(&b':');
    let value = value.strip_suffix(b"\r").unwrap_or(value);
    let blank = |byte: &u8| matches!(byte, b' ' | b'\t');
    let start = value.iter().position(|byte| !blank(byte)).unwrap_or(value.len());
    let end = value.iter().rposition(|byte| !blank(byte)).map_or(start, |at| at + 1);
    let value = &value[start..end];
    if is_cut || !exact {
        return LineMeaning::Ambiguous;
    }
    if coded {
        let plain = value.eq_ignore_ascii_case(b"chunked");
        return if plain { LineMeaning::This(Body::Chunked) } else { LineMeaning::Ambiguous };
    }
    if value.is_empty() || value.len() > DIGITS || !value.iter().all(u8::is_ascii_digit) {
        return LineMeaning::Ambiguous;
    }
    let number = value.iter().fold(0, |sum: u64, digit| sum * 10 + u64::from(digit - b'0'));
    LineMeaning::This(Body::Sized(number))
}

fn chunked(state: State, byte: u8) -> State {
    match (state, byte) {
        (State::Size { size, digits }, byte) => sized(size, digits, byte),
        (State::Extension { size }, b'\r') => State::SizeLf { size },
        (State::Extension { .. }, b'\n') => State::Lost,
        (State::Extension { size }, _) => State::Extension { size },
        (State::SizeLf { size: 0 }, b'\n') => State::Trailer,
        (State::SizeLf { size }, b'\n') => State::Data { left: size, is_chunk: true },
        (State::ChunkCr, b'\r') => State::ChunkLf,
        (State::ChunkLf, b'\n') => State::Size { size: 0, digits: 0 },
        (State::Trailer, b'\r') => State::EndLf,
        (State::TrailerRest, b'\r') => State::TrailerLf,
        (State::Trailer | State::TrailerRest, b'\n') => State::Lost,
        (State::Trailer | State::TrailerRest, _) => State::TrailerRest,
        (State::TrailerLf, b'\n') => State::Trailer,
        (State::EndLf, b'\n') => State::Head,
        (
            State::Head
            | State::Data { .. }
            | State::ChunkCr
            | State::ChunkLf
            | State::SizeLf { .. }
            | State::TrailerLf
            | State::EndLf
            | State::Lost,
            _,
        ) => State::Lost,
    }
}

fn sized(size: u64, digits: usize, byte: u8) -> State {
    match (char::from(byte).to_digit(16), byte) {
        // Leading zeros count too: no real client sends that many.
        (Some(digit), _) if digits < 16 => match size.checked_mul(16) {
            Some(size) => State::Size { size: size + u64::from(digit), digits: digits + 1 },
            None => State::Lost,
        },
        (None, b'\r') if digits > 0 => State::SizeLf { size },
        (None, b';') if digits > 0 => State::Extension { size },
        // Blanks before an extension are allowed (RFC 9112, 7.1.1), but no real client sends them.
        (Some(_) | None, _) => State::Lost,
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::sync::{Arc, Mutex};

    use axum::http::{Request, Response};
    use http_body_util::BodyExt;
    use hyper::body::Incoming;
    use hyper::service::service_fn;
    use hyper_util::rt::TokioIo;
    use tokio::io::AsyncWriteExt;

    use super::*;

    /// Parses bytes in parts of `part` bytes. Returns how many were passed on, and the last state.
    fn read(bytes: &[u8], part: usize) -> (usize, State) {
        let mut framing = Framing::new(u64::MAX, u32::MAX);
        let mut passed = 0;
        for part in bytes.to_vec().chunks_mut(part) {
            passed += framing.check(part);
            if framing.is_lost() {
                break;
            }
        }
        (passed, framing.state)
    }

    fn head(lines: &str) -> Vec<u8> {
        format!("PUT /v1/keys/a HTTP/1.1\r\nHost: x\r\n{lines}\r\n").into_bytes()
    }

    #[test]
    fn requests_end_where_they_say_however_they_arrive() {
        let chunks = "5\r\nhello\r\n0a;x=1\r\n0123456789\r\n0\r\nX: 1\r\nY: 2\r\n\r\n";
        let whole = [
            head("Content-Length: 5\r\n"),
            b"hello\r\n\r\n".to_vec(),
            head("content-length:\t0 \r\n"),
            head("Transfer-Encoding: Chunked\r\n"),
            chunks.into(),
            b"GET / HTTP/1.1\nHost: x\n\n".to_vec(),
            head("Transfer-Encodings: gzip\r\nX-Content-Length: 5\r\n"),
        ]
        .concat();
        for part in 1..whole.len() {
            assert_eq!(read(&whole, part), (whole.len(), State::Head), "in parts of {part}");
        }
        // A head inside a body is data.
        let inner = head("Content-Length: 1\r\nContent-Length: 2\r\n");
        let outer = [head(&format!("Content-Length: {}\r\n", inner.len())), inner].concat();
        assert_eq!(read(&outer, 7), (outer.len(), State::Head));
    }

    #[test]
    fn what_can_be_read_in_two_ways_is_not_passed_on() {
        let bad = [
            "Content-Length: 5\r\nTransfer-Encoding: chunked\r\n",
            "Transfer-Encoding: chunked\r\nContent-Length: 5\r\n",
            "Content-Length: 5\r\nContent-Length: 5\r\n",
            "Content-Length: 5\r\nContent-Length: 6\r\n",
            "Content-Length: 5, 5\r\n",
            "Content-Length: +5\r\n",
            "Content-Length: -5\r\n",
            "Content-Length: 0x5\r\n",
            "Content-Length: 5 5\r\n",
            "Content-Length:\r\n",
            "Content-Length: 00000000000000000005\r\n",
            "Content-Length: 18446744073709551621\r\n",
            "Content-Length : 5\r\n",
            " Content-Length: 5\r\n",
            "Transfer-Encoding: gzip, chunked\r\n",
            "Transfer-Encoding: chunked, identity\r\n",
            "Transfer-Encoding: xchunked\r\n",
            "Transfer-Encoding:\x0bchunked\r\n",
            "Transfer-Encoding : chunked\r\n",
            "Transfer-Encoding: identity\r\nTransfer-Encoding: chunked\r\n",
            "Transfer-Encoding\r\n",
            "Transfer-Encoding:                                          chunked\r\n",
        ];
        for lines in bad {
            let bytes = head(lines);
            for part in [1, 7, bytes.len()] {
                let (passed, state) = read(&bytes, part);
                assert_eq!(state, State::Lost, "{lines:?}");
                assert!(passed <= bytes.len() - 2, "{lines:?}: the end of the head was passed on");
            }
        }
    }

    #[test]
    fn a_head_is_cut_at_the_same_byte_however_it_arrives() {
        let long = format!("GET /{} HTTP/1.1\r\n\r\n", "a".repeat(TARGET));
        let short = head(&format!("Long: {}\r\nContent-Length: 2\r\n", "b".repeat(2 * LINE)));
        let limits = (0..short.len() as u64 + 2).map(|limit| (&short[..], limit));
        for (bytes, limit) in limits.chain([(long.as_bytes(), u64::MAX)]) {
            let [bytewise, others @ ..] = [1, 5, bytes.len()].map(|part| {
                let (mut framing, mut bytes, mut passed) =
                    (Framing::new(limit, 9), bytes.to_vec(), 0);
                for part in bytes.chunks_mut(part) {
                    passed += if framing.is_lost() { 0 } else { framing.check(part) };
                }
                (passed, format!("{framing:?}"))
            });
            assert!(others.iter().all(|other| *other == bytewise), "{limit}: {others:?}");
        }
    }

    #[test]
    fn chunks_that_are_not_understood_end_the_connection() {
        for chunks in [
            "g\r\n",
            "\r\n",
            "-1\r\n",
            "+5\r\nhello\r\n",
            "0x5\r\n",
            "5 \r\n",
            "5\nhello\r\n",
            "10000000000000005\r\nhello\r\n",
            "00000000000000005\r\nhello\r\n",
            "5;\n",
            "5\r\nhello0\r\n",
            "5\r\nhello\n0\r\n",
            "0\r\nX\n",
            "0\r\n\rX",
            "0\r\nX\r\r",
        ] {
            let mut bytes = head("Transfer-Encoding: chunked\r\n");
            bytes.extend(chunks.as_bytes());
            assert_eq!(read(&bytes, bytes.len()).1, State::Lost, "{chunks:?}");
            assert_eq!(read(&bytes, 1).1, State::Lost, "{chunks:?}");
        }
    }

    /// The bytes passed on, and the lengths of the bodies in them. The last one may be incomplete.
    fn follow(bytes: &[u8]) -> (Vec<u8>, Vec<usize>) {
        let mut framing = Framing::new(u64::MAX, u32::MAX);
        let (mut passed, mut bodies) = (Vec::new(), Vec::new());
        for byte in bytes {
            let (began, state) = (framing.began, framing.state);
            let mut byte = [*byte];
            framing.check(&mut byte);
            passed.extend(byte);
            if framing.is_lost() {
                break;
            }
            if began && !framing.began {
                bodies.push(0);
            }
            if let (State::Data { .. }, Some(body)) = (state, bodies.last_mut()) {
                *body += 1;
            }
        }
        (passed, bodies)
    }

    /// The bodies that hyper finds. `None`: the body broke off.
    async fn as_hyper_reads(bytes: &[u8]) -> Vec<Option<usize>> {
        let found = Arc::new(Mutex::new(Vec::new()));
        let lengths = found.clone();
        let service = service_fn(move |request: Request<Incoming>| {
            let lengths = lengths.clone();
            async move {
                let length = request.into_body().collect().await.ok().map(|b| b.to_bytes().len());
                lengths.lock().expect("no panic").push(length);
                Ok::<_, Infallible>(Response::new(String::new()))
            }
        });
        let (mut ours, theirs) = tokio::io::duplex(1 << 20);
        ours.write_all(bytes).await.expect("it fits");
        ours.shutdown().await.expect("it is open");
        let connection = hyper::server::conn::http1::Builder::new()
            .half_close(true)
            .serve_connection(TokioIo::new(theirs), service);
        let _ = connection.await;
        drop(ours);
        std::mem::take(&mut *found.lock().expect("no panic"))
    }

    #[tokio::test]
    async fn hyper_never_finds_a_request_that_was_not_looked_at() {
        const PIECES: [&str; 30] = [
            "PUT /a HTTP/1.1\r\n",
            "POST /b HTTP/1.1\r\n",
            "GET / HTTP/1.0\r\n",
            "GET / HTTP/1.1\r\n",
            "Host: x\r\n",
            "X: y\n",
            "X: y\r",
            "Content-Length: 5\r\n",
            "content-length:5\r\n",
            "Content-Length: 0\r\n",
            "Content-Length: 20\r\n",
            "Transfer-Encoding: chunked\r\n",
            "transfer-encoding:\tCHUNKED \r\n",
            "Transfer-Encoding: gzip, chunked\r\n",
            "Connection: keep-alive\r\n",
            "Upgrade: x\r\nConnection: upgrade\r\n",
            "Expect: 100-continue\r\n",
            "\r\n",
            "\r\n",
            "\n",
            "hello",
            "5\r\nhello\r\n",
            "5;a=b\r\nhello\r\n",
            "005\r\nhello\r\n",
            "0\r\n\r\n",
            "0\r\nX: y\r\n\r\n",
            " ",
            "\r",
            "0\r\n",
            "CONNECT x:1 HTTP/1.1\r\n",
        ];
        let mut state: u64 = 0x9e37_79b9_7f4a_7c15;
        let mut below = |bound: usize| {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            usize::try_from(state >> 33).expect("31 bits") % bound
        };
        let (mut requests, mut lost) = (0, 0);
        for _ in 0..20_000 {
            let mut bytes = Vec::new();
            for _ in 0..3 {
                // Often a valid request, so that something follows it.
                match below(4) {
                    0 => bytes.extend(head("Content-Length: 5\r\n").into_iter().chain(*b"hello")),
                    1 => {
                        bytes.extend(head("Transfer-Encoding: chunked\r\n"));
                        bytes.extend(b"3\r\nabc\r\n0\r\n\r\n");
                    }
                    _ => (0..below(7)).for_each(|_| bytes.extend(PIECES[below(30)].as_bytes())),
                }
            }
            if below(3) == 0 && !bytes.is_empty() {
                let at = below(bytes.len());
                bytes[at] = *b"\r\n\0 :;0a\xff".get(below(9)).unwrap_or(&b'x');
            }
            let (passed, ours) = follow(&bytes);
            let theirs = as_hyper_reads(&passed).await;
            let about =
                || format!("{:?}: {ours:?}, hyper {theirs:?}", bytes.escape_ascii().to_string());
            assert!(theirs.len() <= ours.len(), "{}", about());
            for (our, their) in ours.iter().zip(&theirs) {
                assert!(their.is_none_or(|their| their == *our), "{}", about());
            }
            requests += theirs.len();
            lost += usize::from(passed.len() < bytes.len());
        }
        assert!(requests > 10_000 && lost > 1_000, "{requests} requests, {lost} refused");
    }
}
