//! Offers the keys of a view one by one, as they are at a later time. `kvctl restore` reads a
//! backup with it.

use alloc::vec::Vec;

use super::ExportView;
use crate::store::{Pass, Record, Unreadable};

/// A reply of `DUMP`, and an expiry.
type Dumped = (Vec<u8>, Option<u64>);

impl ExportView {
    /// Returns the database and the name of each key, in the order of the databases.
    pub fn keys(&self) -> impl Iterator<Item = (u64, &[u8])> {
        self.live_records().map(|(database, record)| (database, record.key()))
    }

    /// Returns the memory that a key takes in a store; `None` if it is gone at a Unix time.
    pub fn bytes_at(&self, database: u64, key: &[u8], unix_ms: u64) -> Option<u64> {
        let record = self.record(database, key, self.log_time_ms(unix_ms))?;
        Some(record.bytes() + record.name_bytes())
    }

    /// Returns the replies of `DUMP` and `PEXPIRETIME` at a Unix time; `None` if the key is gone.
    ///
    /// # Errors
    /// The value is cold, and cannot be read.
    pub fn dump_at(
        &self,
        database: u64,
        key: &[u8],
        unix_ms: u64,
    ) -> Result<Option<Dumped>, Unreadable> {
        let now_ms = self.log_time_ms(unix_ms);
        let Some(record) = self.record(database, key, now_ms) else { return Ok(None) };
        let record = &*Pass::default().load(record)?;
        let payload = self.dumper.payload(record, now_ms).expect("a record has its own type");
        Ok(Some((payload, record.expires_at_ms().map(|at_ms| self.dumper.to_unix_ms(at_ms)))))
    }

    fn record(&self, database: u64, key: &[u8], now_ms: u64) -> Option<&Record> {
        let record = self.databases.get(usize::try_from(database).ok()?)?.stored(key)?;
        record.is_live(now_ms).then_some(record)
    }

    /// What has expired in the view stays expired, whatever the caller's clock shows.
    fn log_time_ms(&self, unix_ms: u64) -> u64 {
        self.now_ms + unix_ms.saturating_sub(self.dumper.to_unix_ms(self.now_ms))
    }
}
