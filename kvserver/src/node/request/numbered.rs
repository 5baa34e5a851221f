//! Routes a write as the next request of a session, and opens one if the pool has none.

use std::sync::atomic::Ordering;
use std::time::Instant;

use squall_api::partitions::GroupId;
use squall_client::execute::{ExecuteFailure, Request};
use squall_kvserver_core::command::Batch;
use squall_kvserver_core::state_machine::{BatchOutcome, Stop};
use squall_kvserver_frontend::{ClientSession, IsWanted};
use squall_raft::group::ProposeError;

use super::admission::check_disk_space;
use super::failure;
use super::handle::GroupHandle;
use super::sessions::{NO_SESSION, Session};

impl GroupHandle {
    /// Routes a write as the next request of the connection's session, or of a borrowed one.
    #[inline(always)] // A frame of its own would deepen the stack of every connection.
    pub fn write(
        &self,
        connection: &mut ClientSession,
        request: &mut Request<Batch>,
        is_wanted: IsWanted,
    ) -> Result<BatchOutcome, ExecuteFailure> {
        if connection.client_id == NO_SESSION
            && let Some(session) = self.sessions.idle.lock().take_for(connection)
        {
            session.lend_to(connection);
        }
        loop {
            let is_new = connection.client_id == NO_SESSION;
            if is_new {
                self.open_for(&request.commands, is_wanted)?.lend_to(connection);
                request.received = Instant::now();
            }
            connection.seq += 1;
            request.session = Some((connection.client_id, connection.seq));
            match self.route(request, is_wanted) {
                Ok(executed) => {
                    connection.times = executed.times;
                    let outcome = BatchOutcome::decode(executed.replies, &request.commands);
                    // A waiter keeps its session until it has its reply.
                    if outcome.stop != Some(Stop::Blocked) {
                        self.sessions.release(connection);
                    }
                    return Ok(outcome);
                }
                // The session was idle for too long, and the request was not executed.
                Err(ExecuteFailure::Session(_)) if !is_new => connection.client_id = NO_SESSION,
                Err(ExecuteFailure::Session(error)) => {
                    return Err(ExecuteFailure::Overloaded(error.to_string()));
                }
                // The connection keeps the session: its next write makes a late attempt stale.
                Err(failure) => return Err(failure),
            }
        }
    }

    /// Opens a session for a write, unless the write would be refused anyway.
    #[cold]
    fn open_for(&self, write: &Batch, is_wanted: IsWanted) -> Result<Session, ExecuteFailure> {
        let own = self.serving();
        // On full disks the session may never open, and the refusal must not wait for that.
        own.iter().try_for_each(|own| check_disk_space(&own.shared, write))?;
        let bytes = write.bytes();
        let limit = self.sessions.proposal_bytes_max;
        let waiting_bytes = self.sessions.waiting_bytes.fetch_add(bytes, Ordering::Relaxed);
        let in_flight_bytes =
            waiting_bytes + own.map_or(0, |own| own.shared.group.proposal_bytes());
        let opened = if in_flight_bytes + bytes <= limit {
            self.open(is_wanted)
        } else {
            Err(failure::from_propose_error(ProposeError::Overloaded { in_flight_bytes, limit }))
        };
        self.sessions.waiting_bytes.fetch_sub(bytes, Ordering::Relaxed);
        opened
    }

    /// Opens a session with an empty request. The cluster cannot tell the first request of a
    /// forgotten session from that of a new one, so it must not carry a client's commands.
    fn open(&self, is_wanted: IsWanted) -> Result<Session, ExecuteFailure> {
        let mut request = Request::of(None, Batch::default());
        loop {
            // Each attempt needs another id; see `Request::opens_session`.
            let session = Session { id: random_session_id(self.partition.group)?, seq: 1 };
            request.session = Some((session.id, session.seq));
            let Err(failure) = self.route(&request, is_wanted) else { return Ok(session) };
            let tries_again = matches!(failure, ExecuteFailure::Indefinite(_))
                && request.received.elapsed() < self.leader_wait_timeout
                && !self.has_passed_on(&request.commands)
                && is_wanted();
            if !tries_again {
                return Err(failure::without_doubt(failure));
            }
        }
    }
}

fn random_session_id(group: GroupId) -> Result<u128, ExecuteFailure> {
    let mut id = [0; 16];
    getrandom::fill(&mut id)
        .map_err(|error| ExecuteFailure::Refused(format!("no random numbers: {error}")))?;
    Ok((u128::from_be_bytes(id) >> u8::BITS).max(1) << u8::BITS | u128::from(u8::from(group)))
}
