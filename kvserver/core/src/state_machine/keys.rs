//! Access to single keys, for a tool that compares two state machines. No node calls it.

use alloc::vec::Vec;

use super::KvStateMachine;
use crate::store::{Pass, Record, Unreadable};

/// A key's replies to `DUMP` and `PEXPIRETIME`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct Dump {
    pub payload: Vec<u8>,
    pub expiry_ms: Option<u64>,
}

#[doc(hidden)]
impl KvStateMachine {
    fn record(&self, database: u8, key: &[u8]) -> Option<&Record> {
        let record = self.store.database(database.into()).stored(key)?;
        record.is_live(self.log_time_ms).then_some(record)
    }

    pub fn keys_in(&self, database: u8) -> impl Iterator<Item = &[u8]> {
        self.store.database(database.into()).records_from(0).map(Record::key)
    }

    pub fn version_of(&self, database: u8, key: &[u8]) -> Option<u64> {
        self.record(database, key).map(Record::version)
    }

    /// Returns the memory that a key takes.
    pub fn bytes_of(&self, database: u8, key: &[u8]) -> Option<u64> {
        Some(self.store.database(database.into()).bytes_of(self.record(database, key)?))
    }

    pub fn dump(&self, database: u8, key: &[u8]) -> Result<Option<Dump>, Unreadable> {
        let Some(record) = self.record(database, key) else { return Ok(None) };
        let record = &*Pass::default().load(record)?;
        let payload = self.store.dumper().payload(record, self.log_time_ms);
        Ok(Some(Dump {
            payload: payload.expect("a record has its own type"),
            expiry_ms: record.expires_at_ms().map(|at_ms| self.store.to_unix_ms(at_ms)),
        }))
    }

    /// Gives a key the version that it has in another state machine.
    pub fn set_version(&mut self, database: u8, key: &[u8], version: u64) {
        self.store.skip_revisions(version.saturating_sub(self.store.revision()));
        self.store.set_version(database.into(), key, version);
    }
}
