//! Runs the rest of a batch that a group has refused for lack of memory or disk space, for senders
//! that do not divide it themselves: `KvClient`, and nodes of earlier releases.
//!
//! The batch stays one entry with one reply for each call, so a retry gets the session's replies
//! whichever attempt has run. A placeholder takes the position of each refused call. A group
//! refuses before it looks at the session, so only an entry without those calls shows whether an
//! earlier attempt has run them.

use squall_client::execute::ExecuteFailure;
use squall_kvserver_core::command::{Batch, Call, Shortage, flag};
use squall_kvserver_core::state_machine::BatchOutcome;
use squall_kvserver_frontend::BackendError;
use squall_resp::Frame;

use super::types::Request;

/// The reply to a retry that is admitted after an attempt with placeholders has run.
const EARLIER_REFUSAL: Frame =
    Frame::error("TRYAGAIN the command was not executed: memory or disks were full");
/// Memory and disks may both be full.
const SHORTAGES_MAX: usize = 2;

/// How many groups a batch goes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Extent {
    /// The batch can fail as a whole.
    OneGroup,
    /// Other groups may have run their calls, so each call needs its own reply.
    SeveralGroups,
}

/// The reply to the calls of a batch that were left out.
pub(crate) struct Refusal(Frame);

impl Refusal {
    /// Puts the refusal wherever a placeholder has run in the position of a call of `batch`.
    pub fn explain(&self, outcome: &mut BatchOutcome, batch: &Batch) {
        outcome.replace_placeholders(&batch.calls, &self.0);
    }
}

/// Takes the `first` result of a request. After a shortage, it has `send` run the request again,
/// without the calls that need space.
pub(crate) fn admit_rest<R>(
    request: &Request,
    first: Result<R, ExecuteFailure>,
    extent: Extent,
    level: u32,
    mut send: impl FnMut(&Request) -> Result<R, ExecuteFailure>,
) -> Result<(R, Refusal), ExecuteFailure> {
    let (mut result, mut rest, mut reply) = (first, None, EARLIER_REFUSAL);
    for _ in 0..SHORTAGES_MAX {
        let (shortage, refusal) = match &result {
            Err(refusal @ ExecuteFailure::OutOfMemory(_)) => (Shortage::Memory, refusal),
            Err(refusal @ ExecuteFailure::DiskFull(_)) => (Shortage::Disk, refusal),
            _ => break,
        };
        let refused: &Request = rest.as_ref().unwrap_or(request);
        let admitted = without_refused(&refused.batch, shortage, extent);
        let Some(admitted) = admitted.filter(|_| Call::placeholder().level() <= level) else {
            break;
        };
        reply = BackendError::from(refusal.clone()).into();
        result = send(rest.insert(request.with_batch(admitted)));
    }
    Ok((result?, Refusal(reply)))
}

/// Replaces the calls that `shortage` refuses. Returns `None` if the batch must fail as a whole.
#[cold]
fn without_refused(batch: &Batch, shortage: Shortage, extent: Extent) -> Option<Batch> {
    // The later steps of an import would publish a key that lacks a part.
    let is_import = batch.has(flag::IMPORT);
    if extent == Extent::OneGroup && (is_import || !shortage.divides(&batch.calls)) {
        return None;
    }
    let mut batch = batch.clone();
    for call in batch.calls.iter_mut().filter(|call| is_import || shortage.refuses(call)) {
        *call = Call::placeholder();
    }
    Some(batch)
}

#[cfg(test)]
mod tests {
    use squall_api::features::LEVEL;
    use squall_kvserver_frontend::BatchKind;

    use super::*;

    /// Returns the commands of each attempt at a group with `shortages`, and the refusal's reply.
    fn attempts(lines: &str, extent: Extent, shortages: &[Shortage]) -> (Vec<String>, String) {
        let words = |line: &str| line.split(' ').map(|word| word.to_owned().into()).collect();
        let batch = Batch::from(Vec::from_iter(lines.split("; ").map(words)));
        let mut sent = Vec::new();
        let mut send = |it: &Request| {
            sent.push(Vec::from_iter(it.batch.calls.iter().map(|call| call.spec.name)).join(" "));
            match shortages.iter().find(|shortage| it.batch.has(shortage.refused_flags())) {
                Some(Shortage::Memory) => Err(ExecuteFailure::OutOfMemory("full".into())),
                Some(_) => Err(ExecuteFailure::DiskFull("full".into())),
                None => Ok(()),
            }
        };
        let request = Request::new(BatchKind::Write, batch);
        match admit_rest(&request, send(&request), extent, LEVEL, send) {
            Ok(((), Refusal(Frame::Error(reply)))) => (sent, reply.into_owned()),
            _ => (sent, "fails".into()),
        }
    }

    #[test]
    fn only_the_calls_that_need_space_are_left_out() {
        use Extent::{OneGroup, SeveralGroups};
        use Shortage::{Disk, Memory};
        let mixed = "SET a 1; EVAL return 0; DEL b";
        for (lines, extent, shortages, expected, reply) in [
            (mixed, OneGroup, &[Memory][..], &["set eval del", "asking eval del"][..], "OOM full"),
            (
                mixed,
                OneGroup,
                &[Memory, Disk],
                &["set eval del", "asking eval del", "asking asking del"],
                "DISKFULL full",
            ),
            ("SET a 1; SET b 1", OneGroup, &[Memory], &["set set"], "fails"),
            ("SET a 1", SeveralGroups, &[Memory], &["set", "asking"], "OOM full"),
        ] {
            let (sent, refusal) = attempts(lines, extent, shortages);
            assert_eq!(sent, expected, "{lines}");
            assert_eq!(refusal, reply, "{lines}");
        }
    }
}
