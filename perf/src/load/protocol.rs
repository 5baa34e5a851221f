//! The interface of the Redis and etcd clients.

use clap::ValueEnum;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Operation {
    /// Set a key.
    Put,
    /// Get an existing key.
    Get,
}

/// The client side of a connection: encodes requests of one kind and parses their responses.
pub trait Protocol {
    /// Appends the connection preface.
    fn open(&mut self, out: &mut Vec<u8>);

    /// Appends a request and returns its number. A get expects a value as long as `value`.
    fn push(&mut self, key: &[u8], value: &[u8], out: &mut Vec<u8>) -> u32;

    /// Appends what follows the requests that are sent together.
    fn end_batch(&mut self, _out: &mut Vec<u8>) {}

    /// Parses the complete responses in `input` and returns the bytes consumed. Reports each
    /// request's number and success to `answered`, and appends acknowledgements to `out`.
    fn receive(
        &mut self,
        input: &[u8],
        out: &mut Vec<u8>,
        answered: &mut dyn FnMut(u32, bool),
    ) -> anyhow::Result<usize>;
}
