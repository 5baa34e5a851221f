//! Shows the local commands of a transaction the state at their position.
//!
//! The store runs its commands as one call, and the connection runs the others afterwards. For one
//! that depends on the store, a stand-in takes its place in that call. What the store does not know
//! is read before the transaction.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use squall_kvserver_core::command::{Call, Local, flag};
use squall_kvserver_core::host::paced;
use squall_kvserver_core::store::{AnySetting, Settings};

use super::{config, memory};
use crate::Connection;
use crate::connection::Position;

/// What a queued local command needs.
#[derive(Default)]
pub struct Preparation {
    pub stand_in: Option<Call>,
    /// It lacks the stand-in's reply so far.
    pub position: Box<Position>,
}

/// Returns the preparations by the index of their call. Must precede the use of the calls' keys.
pub fn prepare(connection: &mut Connection, calls: &[Call]) -> BTreeMap<usize, Preparation> {
    let mut preparations = BTreeMap::new();
    let mut used_keys = UsedKeys::default();
    let has = |local| calls.iter().any(|call| call.spec.is(local));
    let uses_store = calls.iter().any(|call| call.spec.action.local.is_none());
    // A later `CONFIG SET` has changed the settings by the time that `CONFIG GET` runs.
    let mut settings = (has(Local::ConfigSet) && (has(Local::ConfigGet) || has(Local::ObjectFreq)))
        .then(|| config::current_settings(connection));
    for (index, call) in paced(calls).enumerate() {
        let Some(local) = call.spec.action.local else { continue };
        let mut key_use = None;
        let stand_in = match local {
            Local::ObjectIdletime | Local::ObjectFreq => {
                let key = &call.args[2];
                // Otherwise the command must count the uses by this transaction.
                if !used_keys.contains(&calls[..index], key) {
                    key_use = memory::key_use(connection.front, local, key);
                }
                Some(Call::of("exists", std::slice::from_ref(key)))
            }
            // Without other commands they need no leader.
            Local::Info | Local::MemoryStats if uses_store => Some(Call::of("info", &[])),
            Local::FunctionStats => Some(call.clone()),
            Local::ConfigSet => config::replicated_part(connection, &call.args)
                .inspect(|part| settings.iter_mut().for_each(|settings| apply(part, settings))),
            Local::ConfigGet => None,
            _ => continue,
        };
        let position = Box::new(Position { reply: None, key_use, settings });
        preparations.insert(index, Preparation { stand_in, position });
    }
    preparations
}

fn apply(config_set: &Call, settings: &mut Settings) {
    for [name, value] in config_set.args[2..].as_chunks().0 {
        if let Some(setting) = AnySetting::named(&String::from_utf8_lossy(name))
            && let Ok(value) = setting.parse(value)
        {
            settings.set(setting, value);
        }
    }
}

/// The keys of a transaction's first calls, collected only as far as needed.
#[derive(Default)]
struct UsedKeys<'a> {
    keys: BTreeSet<&'a Bytes>,
    calls: usize,
}

impl<'a> UsedKeys<'a> {
    /// `earlier` starts with the calls of each previous use.
    fn contains(&mut self, earlier: &'a [Call], key: &Bytes) -> bool {
        let touching = paced(&earlier[self.calls..]).filter(|call| !call.spec.has(flag::NO_TOUCH));
        self.keys.extend(touching.flat_map(Call::all).flat_map(Call::keys));
        self.calls = earlier.len();
        self.keys.contains(key)
    }
}
