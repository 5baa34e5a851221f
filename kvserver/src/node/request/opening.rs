//! Opens a session for the write of a Redis client, if the group's pool has none.

use squall_api::partitions::GroupId;
use squall_client::execute::ExecuteFailure;
use squall_kvserver_core::command::Batch;
use squall_kvserver_frontend::{BatchKind, ClientSession};
use squall_raft::core::types::NodeId;

use super::admission::check_disk_space;
use super::failure::{self, NO_LEADER};
use super::handle::GroupHandle;
use super::sessions::{Session, Waiting};
use super::types::{Attempt, Request};

impl GroupHandle {
    /// Lets a write wait for a new session, unless it would be refused anyway.
    #[cold]
    pub fn admit_waiting(&self, write: &Batch) -> Result<Waiting<'_>, ExecuteFailure> {
        let own = self.serving();
        // On full disks the session may never open, and the refusal must not wait for that.
        own.iter().try_for_each(|own| check_disk_space(&own.shared, write))?;
        let proposal_bytes = own.map_or(0, |own| own.shared.group.proposal_bytes());
        self.sessions
            .add_waiting(write.bytes(), proposal_bytes)
            .map_err(failure::from_propose_error)
    }

    /// Makes one attempt to open a session, and lends it to the connection.
    ///
    /// # Errors
    /// What counts as the attempt of the write that waits. That was not sent, so it is not in
    /// doubt.
    #[cold]
    pub fn open_session(
        &self,
        connection: &mut ClientSession,
        hint: Option<NodeId>,
    ) -> Result<(), Box<Attempt>> {
        let session =
            Session { id: random_id(self.group_id()).map_err(Attempt::Rejected)?, seq: 1 };
        // The group cannot tell the first request of a forgotten session from that of a new one, so
        // that request must not carry a client's commands.
        let opening = Request {
            session: Some((session.id, session.seq)),
            ..Request::new(BatchKind::Write, Batch::default())
        };
        match self.attempt(hint, &opening) {
            Attempt::Done(_) => {
                session.lend_to(connection);
                Ok(())
            }
            Attempt::InDoubt(_) => Err(Attempt::NoLeader { hint: None, failure: NO_LEADER }.into()),
            other => Err(other.into()),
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
