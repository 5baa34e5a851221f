//! The subset of gRPC (protobuf over HTTP/2) that etcd's `Put` and `Range` need. A general client
//! takes several times the CPU time per request, on a machine that it shares with the servers.

use super::protocol::{Operation, Protocol};
use anyhow::bail;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;

const ACK: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

const HEAD_BYTES: usize = 9;
/// The initial flow-control window of HTTP/2.
const WINDOW_BYTES: u32 = 65_535;
/// The limit on value bytes in flight per connection. The server extends the window after reading a
/// quarter of it, so below this limit the client needs no flow control.
pub const REQUESTS_BYTES_MAX: usize = 40 << 10;
/// A request is one frame, which has at most 16 KiB.
pub const VALUE_BYTES_MAX: usize = (16 << 10) - 64;

/// One request is one stream.
#[derive(Debug)]
pub struct Etcd {
    operation: Operation,
    /// The next stream ID. A client's IDs are odd.
    next: u32,
    /// Open streams: ID, minimum length of the response, bytes received.
    waiting: Vec<(u32, usize, usize)>,
}

impl Etcd {
    pub fn new(operation: Operation) -> Self {
        Self { operation, next: 1, waiting: Vec::new() }
    }

    /// Encodes HPACK headers. The first request fills the dynamic table; later ones send indexes.
    fn headers(&self) -> Vec<u8> {
        // `:method: POST` and `:scheme: http` are in the static table.
        let mut block = vec![0x83, 0x86];
        if self.next > 1 {
            block.extend([65, 64, 63, 62].map(|place| 0x80 | place));
            return block;
        }
        let path = match self.operation {
            Operation::Put => "/etcdserverpb.KV/Put",
            Operation::Get => "/etcdserverpb.KV/Range",
        };
        // 0x40 inserts the header at index 62. The low bits are the index of its name, if any.
        for (name, value) in [
            (&[0x40 | 4][..], path),
            (&[0x40 | 1], "etcd"),
            (&[0x40 | 31], "application/grpc"),
            (b"\x40\x02te", "trailers"),
        ] {
            block.extend_from_slice(name);
            block.push(value.len() as u8);
            block.extend_from_slice(value.as_bytes());
        }
        block
    }
}

fn frame(out: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
    out.extend_from_slice(&(payload.len() as u32).to_be_bytes()[1..]);
    out.extend_from_slice(&[kind, flags]);
    out.extend_from_slice(&stream.to_be_bytes());
    out.extend_from_slice(payload);
}

/// Appends a length-delimited protobuf field.
fn field(out: &mut Vec<u8>, number: u8, bytes: &[u8]) {
    out.push(number << 3 | 2);
    let mut length = bytes.len();
    while length >= 0x80 {
        out.push(length as u8 | 0x80);
        length >>= 7;
    }
    out.push(length as u8);
    out.extend_from_slice(bytes);
}

impl Protocol for Etcd {
    fn open(&mut self, out: &mut Vec<u8>) {
        out.extend_from_slice(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
        frame(out, SETTINGS, 0, 0, &[]);
        // The maximum window is enough for a whole run.
        frame(out, WINDOW_UPDATE, 0, 0, &(i32::MAX as u32 - WINDOW_BYTES).to_be_bytes());
    }

    fn push(&mut self, key: &[u8], value: &[u8], out: &mut Vec<u8>) -> u32 {
        let stream = self.next;
        frame(out, HEADERS, END_HEADERS, stream, &self.headers());
        self.next += 2;
        // The gRPC prefix: uncompressed, and a length that is filled in below.
        let mut message = vec![0; 5];
        field(&mut message, 1, key);
        let answer_bytes_min = match self.operation {
            Operation::Put => {
                field(&mut message, 2, value);
                1
            }
            Operation::Get => value.len(),
        };
        let length = (message.len() - 5) as u32;
        message[1..5].copy_from_slice(&length.to_be_bytes());
        frame(out, DATA, END_STREAM, stream, &message);
        self.waiting.push((stream, answer_bytes_min, 0));
        stream
    }

    fn receive(
        &mut self,
        input: &[u8],
        out: &mut Vec<u8>,
        answered: &mut dyn FnMut(u32, bool),
    ) -> anyhow::Result<usize> {
        let mut at = 0;
        while let Some(&[a, b, c, kind, flags, d, e, f, g]) =
            input[at..].first_chunk::<HEAD_BYTES>()
        {
            let end = at + HEAD_BYTES + u32::from_be_bytes([0, a, b, c]) as usize;
            let Some(payload) = input.get(at + HEAD_BYTES..end) else { break };
            at = end;
            let stream = u32::from_be_bytes([d, e, f, g]);
            let waiting = self.waiting.iter_mut().position(|(waiting, ..)| *waiting == stream);
            match (kind, waiting) {
                (DATA, Some(waiting)) => self.waiting[waiting].2 += payload.len().saturating_sub(5),
                // The trailers need no parsing: a failed call has no message.
                (HEADERS | RESET, Some(waiting)) if kind == RESET || flags & END_STREAM != 0 => {
                    let (_, bytes_min, bytes) = self.waiting.swap_remove(waiting);
                    answered(stream, bytes >= bytes_min);
                }
                (SETTINGS, _) if flags & ACK == 0 => frame(out, SETTINGS, ACK, 0, &[]),
                (PING, _) if flags & ACK == 0 => frame(out, PING, ACK, 0, payload),
                (GOAWAY, _) => bail!("the server ends the connection"),
                _ => {}
            }
        }
        Ok(at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_is_done_if_it_ends_with_a_message() {
        let mut etcd = Etcd::new(Operation::Get);
        let mut out = Vec::new();
        let streams = [(); 3].map(|()| etcd.push(b"key", b"value", &mut out));
        assert_eq!(streams, [1, 3, 5]);
        let mut input = Vec::new();
        frame(&mut input, SETTINGS, 0, 0, &[]);
        frame(&mut input, HEADERS, END_HEADERS, 3, &[0x88]);
        frame(&mut input, DATA, 0, 3, b"\0\0\0\0\x07..value");
        frame(&mut input, HEADERS, END_HEADERS | END_STREAM, 1, &[0x88]);
        frame(&mut input, HEADERS, END_HEADERS | END_STREAM, 3, &[0x88]);
        let whole = input.len();
        frame(&mut input, DATA, 0, 5, b"\0\0\0\0\x07..value");
        let (mut told, mut replies) = (Vec::new(), Vec::new());
        let used = etcd.receive(&input[..input.len() - 1], &mut replies, &mut |stream, done| {
            told.push((stream, done));
        });
        assert_eq!(used.expect("all is well"), whole);
        assert_eq!(told, [(1, false), (3, true)]);
        assert_eq!(replies, [0, 0, 0, SETTINGS, ACK, 0, 0, 0, 0]);
    }
}
