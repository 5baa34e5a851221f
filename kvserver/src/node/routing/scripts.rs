//! Finds the scripts that a partition lacks.
//!
//! Each partition has its own loaded scripts, but a client loads a script once. So a partition
//! stops at an unknown digest, and the node sends the call again with the text from another
//! partition. A partition without a leader counts as having no scripts: clients load a script again
//! after `NOSCRIPT`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;

use bytes::Bytes;
use squall_client::execute::ExecuteFailure;
use squall_kvserver_core::command::{Batch, Call, flag};
use squall_kvserver_frontend::IsWanted;
use squall_resp::Frame;

use super::dispatch::Dispatcher;
use super::numbering::Numbering;
use super::part::{Part, Successor};
use super::send::Sent;
use crate::node::parallel::in_parallel;
use crate::node::replica::visit;
use crate::node::request::{GroupHandle, NO_LEADER, Request};

impl Dispatcher {
    /// Returns the request with the text of each script that any partition has.
    ///
    /// # Errors
    /// A partition that has a leader, and may have a missing script, cannot be read.
    #[cold]
    pub(super) fn with_sought_scripts(
        &self,
        request: &Request,
        is_wanted: IsWanted,
    ) -> Result<Request, ExecuteFailure> {
        let batch = &*request.batch;
        let digests: BTreeSet<Bytes> =
            batch.all_calls().filter_map(Call::script_digest).cloned().collect();
        let mut texts = self.find_scripts(&digests);
        for digest in digests {
            if texts.contains_key(&digest) {
                continue;
            }
            // This node's replica may lag behind the load, or be missing.
            match self.read_script(&digest, is_wanted) {
                Ok(text) => texts.extend(text.map(|text| (digest, text))),
                Err(_) => return Err(NO_LEADER),
            }
        }
        let mut batch = Batch { has_sought_scripts: true, ..batch.clone() };
        for call in &mut batch.calls {
            call.inner.iter_mut().for_each(|inner| insert_text(inner, &texts));
            insert_text(call, &texts);
        }
        Ok(request.with_batch(batch.with_may_cross(request.batch.may_cross())))
    }

    /// Reads a script's text from all partitions, linearizably, until one has it.
    fn read_script(
        &self,
        digest: &Bytes,
        is_wanted: IsWanted,
    ) -> Result<Option<Bytes>, ExecuteFailure> {
        let request = Request::read(Call::of("script|show", std::slice::from_ref(digest)));
        let (routes, found) = (self.table.routes(), OnceLock::new());
        // Unlike other fan-outs, this one ends with the first text. Returns whether it has split.
        let read = |group, is_wanted: IsWanted| {
            let handle = self.table.of(group);
            let is_needed = || found.get().is_none() && handle.leader_loss().is_none();
            if !is_needed() {
                return Ok(false);
            }
            let (request, route) = (request.clone(), routes.route_to(group));
            let part = Part { request, route, successor: Successor::All };
            match self.table.send(&part, &mut Numbering::AsGiven, &|| is_needed() && is_wanted()) {
                Ok(Sent::Done(executed)) => {
                    if let [Frame::Bulk(text)] = &executed.outcome.replies[..] {
                        found.get_or_init(|| text.clone());
                    }
                    Ok(false)
                }
                Ok(Sent::NeedsRouting) => Ok(true),
                Err(_) if !handle.has_live_leader() && !handle.has_children() && is_wanted() => {
                    Ok(false)
                }
                Err(failure) => Err(failure),
            }
        };
        let have_split: Result<Vec<bool>, _> =
            in_parallel(routes.groups().collect(), is_wanted, read).into_iter().collect();
        match found.into_inner() {
            Some(text) => Ok(Some(text)),
            None if have_split?.contains(&true) => self.read_script(digest, is_wanted),
            None => Ok(None),
        }
    }

    /// Returns the texts that this node's replicas have, by digest.
    fn find_scripts(&self, digests: &BTreeSet<Bytes>) -> BTreeMap<Bytes, Bytes> {
        let mut texts = BTreeMap::new();
        for replica in self.table.serving().filter_map(GroupHandle::serving) {
            if texts.len() == digests.len() {
                break;
            }
            let scripts = visit(&replica.shared.group, |machine| machine.store().scripts().clone());
            let find = |digest: &Bytes| {
                Some((digest.clone(), scripts.as_ref()?.script_text(digest)?.clone()))
            };
            texts.extend(digests.iter().filter_map(find));
        }
        texts
    }
}

/// Turns `EVALSHA` into `EVAL`, if the text is known.
fn insert_text(call: &mut Call, texts: &BTreeMap<Bytes, Bytes>) {
    let Some(text) = call.script_digest().and_then(|digest| texts.get(digest)) else { return };
    let name = if call.spec.has(flag::READONLY) { "eval_ro" } else { "eval" };
    *call = Call::of(name, &[std::slice::from_ref(text), &call.args[2..]].concat());
}
