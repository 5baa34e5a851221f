//! The messages between a test and its server. Each is a tag, a length and a text.

use super::Failure;
use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;

// To the server, with a seed.
pub(super) const RUN: u8 = 0;
pub(super) const REPLAY: u8 = 1;
// From the process of a seed. Also the result of an earlier check, to the server.
pub(super) const PASSED: u8 = 2;
pub(super) const FAILED: u8 = 3;
pub(super) const UNUSABLE: u8 = 4;
/// From the server: at its start, and with the exit status of each seed's process.
pub(super) const READY: u8 = 5;

pub(super) fn send(mut socket: &UnixStream, tag: u8, text: &str) -> io::Result<()> {
    socket.write_all(&[&[tag][..], &text.len().to_ne_bytes(), text.as_bytes()].concat())
}

pub(super) fn receive(mut socket: &UnixStream) -> io::Result<(u8, String)> {
    let mut header = [0; 1 + size_of::<usize>()];
    socket.read_exact(&mut header)?;
    let [tag, length @ ..] = header;
    let mut text = vec![0; usize::from_ne_bytes(length)];
    socket.read_exact(&mut text)?;
    Ok((tag, String::from_utf8(text).map_err(io::Error::other)?))
}

pub(super) fn send_result(socket: &UnixStream, result: Option<&Failure>) -> io::Result<()> {
    let Some(Failure { seed, report, output, replay }) = result else {
        return send(socket, PASSED, "");
    };
    [&seed.to_string(), report, output, replay]
        .iter()
        .try_for_each(|text| send(socket, FAILED, text))
}

pub(super) fn receive_result(socket: &UnixStream) -> io::Result<Option<Failure>> {
    let (FAILED, seed) = receive(socket)? else { return Ok(None) };
    let seed = seed.parse().map_err(io::Error::other)?;
    let next = || receive(socket).map(|(_, text)| text);
    Ok(Some(Failure { seed, report: next()?, output: next()?, replay: next()? }))
}
