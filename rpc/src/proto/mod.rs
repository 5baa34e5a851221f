//! The messages in frame bodies. `rpc/proto/*.proto` specifies and explains them.
//!
//! The types use prost's derives, so the build needs no protobuf compiler. A test compares them
//! with the specification. Payloads are [`Bytes`]: decoding copies nothing.

#![allow(missing_docs, reason = "the .proto files explain each field")]

use bytes::Bytes;
use prost::Message;

use crate::error::{Status, StatusCode};

macro_rules! enumeration {
    ($name:ident { $($variant:ident = $number:tt as $text:literal,)* }) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, prost::Enumeration)]
        #[repr(i32)]
        pub enum $name { $($variant = $number,)* }

        impl $name {
            pub fn as_str_name(&self) -> &'static str {
                match self { $(Self::$variant => $text,)* }
            }

            pub fn from_str_name(text: &str) -> Option<Self> {
                [$(Self::$variant),*].into_iter().find(|value| value.as_str_name() == text)
            }
        }
    };
}

pub mod kv;
pub mod raft;
pub mod rpc;

/// Encodes a message as a frame body.
pub fn encode(message: &impl Message) -> Bytes {
    Bytes::from(message.encode_to_vec())
}

/// Decodes a frame body.
///
/// # Errors
/// [`StatusCode::BadRequest`], which a handler can return as it is.
pub fn decode<M: Message + Default>(body: Bytes) -> Result<M, Status> {
    M::decode(body).map_err(|error| {
        Status::new(StatusCode::BadRequest, format!("undecodable message: {error}"))
    })
}
