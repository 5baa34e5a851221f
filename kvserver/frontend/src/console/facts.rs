//! Reads what the console's list shows of keys. None of it counts as a use of a key.

use bytes::Bytes;
use serde::Serialize;
use squall_kvserver_core::command::Call;
use squall_resp::Frame;

use super::ConsoleRequest;

/// A fact is `None` if the user may not read it.
#[derive(Serialize)]
pub struct KeyFacts {
    /// As `TYPE` names it.
    r#type: Option<String>,
    /// As `PTTL` gives it.
    ttl_ms: Option<i64>,
    bytes: Option<i64>,
}

impl ConsoleRequest<'_> {
    /// Returns the facts of each key.
    pub fn facts(&self, database: u8, keys: &[Bytes]) -> Result<Vec<KeyFacts>, Frame> {
        let user = self.authenticate()?;
        // What the user may not run is not sent: one look at the list would fill `ACL LOG`.
        let permitted = |words: &[&'static str], key: &Bytes| {
            let args = words.iter().copied().map(Bytes::from).chain([key.clone()]);
            Call::find(args.collect()).ok().filter(|call| user.permit(call).is_ok())
        };
        let commands = [&["type"][..], &["pttl"], &["memory", "usage"]];
        let calls = Vec::from_iter(keys.iter().map(|key| commands.map(|it| permitted(it, key))));
        let sent = calls.iter().flatten().flatten().map(|call| &call.args[..]);
        let mut output = self.exchange(database, sent, None, |connection| {
            connection.touches_keys = false;
        })?;

        let integer = |reply| if let Some(Frame::Integer(it)) = reply { Some(it) } else { None };
        let facts = calls.into_iter().map(|calls| {
            let [kind, ttl_ms, bytes] =
                calls.map(|call| call.and_then(|_| Frame::decode(&mut output).ok()));
            let r#type = match kind {
                Some(Frame::Status(name)) => Some(name.into_owned()),
                Some(error @ Frame::Error(_)) => return Err(error),
                _ => None,
            };
            Ok(KeyFacts { r#type, ttl_ms: integer(ttl_ms), bytes: integer(bytes) })
        });
        facts.collect()
    }
}
