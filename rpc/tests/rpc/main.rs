//! Clients and servers over real sockets, and the wire format.

mod bad_peers;
mod calls;
mod restart;
mod util;
mod wire_format;
