//! Opens a session for the write of a Redis client, if the group's pool has none.

use std::sync::atomic::Ordering::Relaxed;

use squall_api::partitions::GroupId;
use squall_client::execute::ExecuteFailure;
use squall_kvserver_core::command::Batch;
use squall_kvserver_frontend::{BatchKind, ClientSession};
use squall_raft::core::types::NodeId;
use squall_raft::group::ProposeError;

use super::admission::check_disk_space;
use super::failure::{self, NO_LEADER};
use super::handle::GroupHandle;
use super::sessions::Session;
use super::types::{Attempt, Request};

impl GroupHandle {
    /// Makes one attempt to open a session for `write`, and lends it to the connection.
    ///
    /// # Errors
    /// What counts as the write's attempt. The write itself was not sent, so it is never in doubt.
    #[cold]
    pub fn open_session(
        &self,
        connection: &mut ClientSession,
        write: &Batch,
        hint: Option<NodeId>,
    ) -> Result<(), Attempt> {
        let own = self.serving();
        // On full disks the session may never open, and the refusal must not wait for that.
        let has_space = own.iter().try_for_each(|own| check_disk_space(&own.shared, write));
        has_space.map_err(Attempt::Rejected)?;
        let session =
            Session { id: random_id(self.group_id()).map_err(Attempt::Rejected)?, seq: 1 };
        // The group cannot tell the first request of a forgotten session from that of a new one, so
        // that request must not carry a client's commands.
        let opening = Request {
            session: Some((session.id, session.seq)),
            ..Request::new(BatchKind::Write, Batch::default())
        };

        let (bytes, limit) = (write.bytes(), self.sessions.proposal_bytes_max);
        let waiting_bytes = self.sessions.waiting_bytes.fetch_add(bytes, Relaxed);
        let in_flight_bytes =
            waiting_bytes + own.map_or(0, |own| own.shared.group.proposal_bytes());
        let attempt = if in_flight_bytes + bytes <= limit {
            self.attempt(hint, &opening)
        } else {
            let overload = ProposeError::Overloaded { in_flight_bytes, limit };
            Attempt::Rejected(failure::from_propose_error(overload))
        };
        self.sessions.waiting_bytes.fetch_sub(bytes, Relaxed);

        match attempt {
            Attempt::Done(_) => {
                session.lend_to(connection);
                Ok(())
            }
            Attempt::InDoubt(_) => Err(Attempt::NoLeader { hint: None, failure: NO_LEADER }),
            other => Err(other),
        }
    }
}

/// Each attempt needs another id; see [`Request::opens_session`].
fn random_id(group: GroupId) -> Result<u128, ExecuteFailure> {
    let mut id = [0; 16];
    getrandom::fill(&mut id)
        .map_err(|error| ExecuteFailure::Refused(format!("no random numbers: {error}")))?;
    Ok((u128::from_be_bytes(id) >> u8::BITS).max(1) << u8::BITS | u128::from(u8::from(group)))
}
