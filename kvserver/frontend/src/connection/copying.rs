//! What a connection that copies the store keeps, and how it sends that much.
//!
//! An ordinary reply may fill the client's whole output buffer. A copy waits for the client
//! instead, so it takes little memory however large the store is.

use std::io::{self, Write};
use std::net::Shutdown;
use std::time::Duration;

use squall_api::partitions::GroupId;
use squall_hook::Rounded;
use squall_kvserver_core::store::export::{Content, ExportView};

use super::Connection;

/// A copy waits while the client has this much left to read.
const UNSENT_BYTES_MAX: usize = 1 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// A client that reads nothing for this long is disconnected, because its view retains memory.
/// Redis's default `repl-timeout`.
const STALL_MAX: Duration = Duration::from_secs(60);

/// The state of `SYNC` and `EXPORT`.
#[derive(Default)]
pub(crate) struct Copying {
    /// The client has shown that it would follow a stream of commands after the file.
    pub is_replica: bool,
    /// What `REPLCONF` has chosen for the file.
    pub content: Content,
    /// The client takes a file that ends with a mark, instead of following its length.
    pub takes_mark: bool,
    /// The partitions that `EXPORT GROUPS` has chosen.
    pub groups: Option<Vec<GroupId>>,
    /// The view up to which `EXPORT CHANGES` has sent the commands.
    pub sent: Option<ExportView>,
    /// The view up to which `EXPORT CHECKS` has sent the checks.
    pub checked: Option<ExportView>,
}

/// Writes to the client at its pace. After an error the connection is closing.
pub(crate) struct PacedWriter<'a, 'b>(&'a mut Connection<'b>);

impl<'b> Connection<'b> {
    pub fn copying(&mut self) -> &mut Copying {
        self.copying.get_or_insert_default()
    }

    pub fn paced_writer(&mut self) -> PacedWriter<'_, 'b> {
        PacedWriter(self)
    }
}

impl PacedWriter<'_, '_> {
    fn wait_for_client(&mut self) -> io::Result<()> {
        let connection = &mut *self.0;
        while !connection.is_closing && !connection.front.shared.is_stopping() {
            let (unsent_bytes, stalled_for) = connection.client.backlog();
            if unsent_bytes < UNSENT_BYTES_MAX {
                return Ok(());
            }
            if stalled_for >= STALL_MAX {
                let client = connection.client.identity();
                let time = Rounded(stalled_for);
                log::warn!("{client} is disconnected: it has read none of its copy for {time}");
                break;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        connection.abort();
        connection.client.shut_down(Shutdown::Both);
        Err(io::ErrorKind::ConnectionAborted.into())
    }
}

impl Write for PacedWriter<'_, '_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.wait_for_client()?;
        let taken = bytes.len().min(UNSENT_BYTES_MAX);
        self.0.write_encoded(&bytes[..taken]);
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush();
        self.wait_for_client()
    }
}
