//! An HTTP/2 client that sends many requests cheaply, and leaves their responses unread.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpStream};

use crate::support::timing::DEADLINE;

/// Types and flags of frames (RFC 9113, 6).
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const FRAME_MAX: usize = 16 << 10;

/// How the client takes responses.
#[derive(Clone, Copy)]
pub(super) enum Reader {
    /// It reads the socket, but opens each stream's window only this far.
    Window(u32),
    /// It opens all windows, but does not read the socket.
    Blocked,
}

/// A connection that is closed when it is dropped.
pub(super) struct Open(pub(super) TcpStream);

impl Drop for Open {
    fn drop(&mut self) {
        drop(self.0.shutdown(Shutdown::Both));
    }
}

#[expect(clippy::big_endian_bytes, reason = "frames have their numbers in that order")]
fn number(value: usize) -> [u8; 4] {
    u32::try_from(value).unwrap().to_be_bytes()
}

fn frame(kind: u8, flags: u8, stream: usize, payload: &[u8]) -> Vec<u8> {
    [&number(payload.len())[1..], &[kind, flags], &number(stream), payload].concat()
}

/// A request of the hostile team.
pub(super) struct Call<'a> {
    pub(super) method: &'a str,
    /// `#` stands for a number that is different in each request.
    pub(super) path: &'a str,
    pub(super) header: [&'a str; 2],
    pub(super) body: &'a [u8],
    pub(super) is_finished: bool,
}

impl Call<'_> {
    fn frames(&self, stream: usize, unique: &str) -> Vec<u8> {
        let path = self.path.replace('#', unique);
        let fields = [
            [":method", self.method],
            [":scheme", "http"],
            [":authority", "localhost"],
            [":path", &path],
            ["authorization", "Bearer a"],
            self.header,
        ];
        let text = |it: &str| [&[u8::try_from(it.len()).unwrap()], it.as_bytes()].concat();
        let block = fields.map(|[name, value]| [vec![0], text(name), text(value)].concat());
        let mut out = frame(HEADERS, END_HEADERS, stream, &block.concat());
        for part in self.body.chunks(FRAME_MAX) {
            out.extend(frame(DATA, 0, stream, part));
        }
        if self.is_finished {
            out.extend(frame(DATA, END_STREAM, stream, &[]));
        }
        out
    }

    /// Sends `count` requests on a new connection, or as many as the node takes. Their bodies must
    /// fit into the connection's window of 1 MiB.
    pub(super) fn send(&self, addr: SocketAddr, reader: Reader, count: usize) -> io::Result<Open> {
        let mut socket = TcpStream::connect_timeout(&addr, DEADLINE)?;
        socket.set_read_timeout(Some(DEADLINE))?;
        socket.set_write_timeout(Some(DEADLINE))?;
        let window = if let Reader::Window(window) = reader { window as usize } else { 1 << 30 };
        socket.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")?;
        socket.write_all(&frame(SETTINGS, 0, 0, &[&[0, 4], &number(window)[..]].concat()))?;
        socket.write_all(&frame(WINDOW_UPDATE, 0, 0, &number(1 << 30)))?;
        // The node sends its settings, and then opens its window.
        let mut header = [0; 9];
        while header[3] != WINDOW_UPDATE {
            socket.read_exact(&mut header)?;
            socket.read_exact(&mut vec![0; header[2].into()])?;
        }
        socket.write_all(&frame(SETTINGS, 1, 0, &[]))?;
        if let Reader::Window(_) = reader {
            let mut copy = socket.try_clone()?;
            copy.set_read_timeout(None)?;
            std::thread::spawn(move || io::copy(&mut copy, &mut io::sink()));
        }
        let port = socket.local_addr()?.port();
        let open = Open(socket);
        let mut out = io::BufWriter::new(&open.0);
        for nth in 0..count {
            out.write_all(&self.frames(2 * nth + 1, &format!("{port}-{nth}")))?;
        }
        out.flush()?;
        drop(out);
        Ok(open)
    }
}
