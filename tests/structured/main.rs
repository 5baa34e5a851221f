//! Groups, tokens and `select!` with real sockets, and the entry points in real processes. The
//! tests without I/O are in `fiber/tests/runtime/`.

mod entry;
mod sockets;
