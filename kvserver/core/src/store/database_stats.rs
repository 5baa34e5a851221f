//! The figures of one database in `INFO keyspace`, and their text.

use alloc::string::String;

use super::Database;

/// Keys that have expired count until they are removed.
#[derive(Clone, Copy, Debug, Default)]
pub struct DatabaseStats {
    pub keys: usize,
    pub expiring_keys: usize,
    /// The hashes with a field that expires.
    expiring_hashes: usize,
    /// The sum of the keys' expiries, in log time.
    expiry_sum_ms: u128,
}

impl DatabaseStats {
    #[inline]
    pub fn of(database: &Database) -> Self {
        Self {
            keys: database.stored_len(),
            expiring_keys: database.expiring_len(),
            expiring_hashes: database.field_expiries.len(),
            expiry_sum_ms: database.expiries.sum_ms(),
        }
    }

    /// Adds those of another partition of the database.
    pub fn add(&mut self, other: &Self) {
        self.keys += other.keys;
        self.expiring_keys += other.expiring_keys;
        self.expiring_hashes += other.expiring_hashes;
        self.expiry_sum_ms += other.expiry_sum_ms;
    }

    /// Returns the lines of the databases that have keys, at a log time.
    pub fn describe_all(databases: impl Iterator<Item = Self>, now_ms: u64) -> String {
        let line = |(index, stats): (usize, Self)| {
            let Self { keys, expiring_keys, expiring_hashes, expiry_sum_ms } = stats;
            let mean_ms = expiry_sum_ms.checked_div(expiring_keys as u128).unwrap_or(0);
            let ttl_ms = mean_ms.saturating_sub(now_ms.into());
            format!(
                "db{index}:keys={keys},expires={expiring_keys},avg_ttl={ttl_ms},\
                 subexpiry={expiring_hashes}\r\n"
            )
        };
        databases.enumerate().filter(|(_, stats)| stats.keys > 0).map(line).collect()
    }

    /// Reads the value of such a line.
    pub fn parse(text: &str, now_ms: u64) -> Option<Self> {
        let mut numbers = text.split(',').map(|field| field.split_once('=')?.1.parse().ok());
        let mut next = || -> Option<usize> { numbers.next()? };
        let (keys, expiring_keys, ttl_ms, expiring_hashes) = (next()?, next()?, next()?, next()?);
        let expiry_sum_ms = (u128::from(now_ms) + ttl_ms as u128) * expiring_keys as u128;
        Some(Self { keys, expiring_keys, expiring_hashes, expiry_sum_ms })
    }
}
