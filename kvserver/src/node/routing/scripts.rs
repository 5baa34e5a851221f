//! Finds the scripts that a partition lacks.
//!
//! Each partition has its own loaded scripts, but a client loads a script once. So a partition
//! stops at an unknown digest, and the node sends the call again with the text from another
//! replica.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bytes::Bytes;
use squall_kvserver_core::command::{Batch, Call, flag};

use super::dispatch::Dispatcher;
use super::gather::in_parallel;
use crate::node::replica::visit;

/// How long a replica may take to apply the load of a script.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

impl Dispatcher {
    /// Returns the batch with the text of each script that any partition has.
    #[cold]
    pub(super) fn with_sought_scripts(&self, batch: &Batch) -> Batch {
        let digests: BTreeSet<Bytes> =
            batch.all_calls().filter_map(Call::script_digest).cloned().collect();
        let mut texts = self.find_scripts(&digests);
        if texts.len() < digests.len() {
            let deadline = Instant::now() + CATCH_UP_TIMEOUT;
            in_parallel(self.replicas.serving().collect(), &|| true, |replica, _| {
                replica.router.follower.wait_until_current(deadline)
            });
            texts = self.find_scripts(&digests);
        }
        let mut batch = Batch { has_sought_scripts: true, ..batch.clone() };
        for call in &mut batch.calls {
            call.inner.iter_mut().for_each(|inner| insert_text(inner, &texts));
            insert_text(call, &texts);
        }
        batch
    }

    /// Returns the texts that this node's replicas have, by digest.
    fn find_scripts(&self, digests: &BTreeSet<Bytes>) -> BTreeMap<Bytes, Bytes> {
        let mut texts = BTreeMap::new();
        for replica in self.replicas.serving() {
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
