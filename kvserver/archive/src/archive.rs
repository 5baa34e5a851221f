//! Reads and writes the objects of an archive: a bucket, with a key if it is encrypted.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, Read, Write};
use std::ops::ControlFlow;
use std::panic::resume_unwind;
use std::sync::{Arc, mpsc};
use std::thread;

use squall_api::partitions::{GroupId, SealPoint};
use squall_raft_core::types::Index;

use crate::bucket::{Bucket, BucketError};
use crate::envelope::{self, Key};
use crate::log_object::{HEADER_BYTES, Header};
use crate::name::{self, LogName, SnapshotName, SplitName};
use crate::{ArchiveError, Catalog, Lineage, LogObject};

/// Log objects that are read at once. Most are small, so their time is the bucket's latency.
const READERS: usize = 16;
/// A running archiver replaces its last mark, perhaps just before it is read.
const END_ATTEMPTS_MAX: usize = 3;

/// An archive. It displays as its URL, and lists the objects of one group: at first the root.
///
/// # Errors
/// Each method fails with an [`ArchiveError`] that names the object.
///
/// # Blocking
/// Each method waits for the bucket.
pub struct Archive {
    pub(crate) bucket: Arc<dyn Bucket>,
    pub(crate) key: Option<Key>,
    pub(crate) group: GroupId,
}

impl fmt::Display for Archive {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        self.bucket.fmt(f)
    }
}

impl Archive {
    /// Creates an archive. With a key, all of its objects must be encrypted.
    pub fn new(bucket: Box<dyn Bucket>, key: Option<Key>) -> Self {
        Self { bucket: bucket.into(), key, group: GroupId::ROOT }
    }

    /// Returns the same archive, which lists the objects of `group`.
    #[must_use]
    pub fn of_group(&self, group: GroupId) -> Self {
        Self { bucket: Arc::clone(&self.bucket), key: self.key.clone(), group }
    }

    /// Lists the objects of all groups of a cluster, by default of the only one.
    pub fn lineage(&self, cluster_id: Option<u128>) -> Result<Lineage, ArchiveError> {
        let root = self.of_group(GroupId::ROOT).catalog(cluster_id)?;
        let cluster_id = root.cluster_id().unwrap_or_default();
        let mut catalogs = BTreeMap::from([(GroupId::ROOT, root)]);
        loop {
            // Last, because a split is stored before the log that follows it.
            let seals = self.seals(cluster_id)?;
            let children = seals.iter().flat_map(|seal| seal.children());
            let unlisted = Vec::from_iter(children.filter(|child| !catalogs.contains_key(child)));
            if unlisted.is_empty() {
                return Ok(Lineage::new(catalogs, &seals));
            }
            for groups in unlisted.chunks(READERS) {
                thread::scope(|scope| {
                    let list =
                        |&group| scope.spawn(move || self.of_group(group).settled_catalogs());
                    for (group, task) in groups.iter().zip(Vec::from_iter(groups.iter().map(list)))
                    {
                        let listed = task.join().unwrap_or_else(|panic| resume_unwind(panic));
                        catalogs.insert(*group, listed?.remove(&cluster_id).unwrap_or_default());
                    }
                    Ok::<_, ArchiveError>(())
                })?;
            }
        }
    }

    pub(crate) fn seals(&self, cluster_id: u128) -> Result<Vec<SealPoint>, ArchiveError> {
        let mut seals = Vec::new();
        self.bucket.list(name::SPLITS, &mut |name, _| {
            let own = SplitName::parse(name).filter(|name| name.cluster_id == cluster_id);
            seals.extend(own.map(|name| name.seal));
        })?;
        Ok(seals)
    }

    /// Returns the folders of the group's snapshots and log.
    pub(crate) fn folders(&self) -> [String; 2] {
        [name::SNAPSHOTS, name::LOG].map(|kind| name::folder(kind, self.group))
    }

    /// Lists the objects of a cluster, by default of the only one. They include a snapshot.
    pub fn catalog(&self, cluster_id: Option<u128>) -> Result<Catalog, ArchiveError> {
        let mut catalogs = self.settled_catalogs()?;
        let url = self.to_string();
        let found = match (cluster_id, catalogs.first_key_value()) {
            (Some(own), Some((&found, _))) if !catalogs.contains_key(&own) => {
                return Err(ArchiveError::OtherCluster { url, found, own });
            }
            (Some(id), _) => catalogs.remove(&id),
            (None, _) if catalogs.len() > 1 => {
                let ids: Vec<_> = catalogs.keys().map(|id| format!("{id:032x}")).collect();
                return Err(ArchiveError::SeveralClusters { url, ids: ids.join(", ") });
            }
            (None, _) => catalogs.into_values().next(),
        };
        found.filter(|catalog| !catalog.snapshots().is_empty()).ok_or(ArchiveError::Empty(url))
    }

    /// Lists the objects, which must all be of the cluster `own`. There may be none.
    pub(crate) fn catalog_of(&self, own: u128) -> Result<Catalog, ArchiveError> {
        let mut catalogs = self.catalogs()?;
        let catalog = catalogs.remove(&own).unwrap_or_default();
        match catalogs.into_keys().next() {
            Some(found) => Err(ArchiveError::OtherCluster { url: self.to_string(), found, own }),
            None => Ok(catalog),
        }
    }

    /// A listing that runs during uploads may skip an object, so it is repeated if one is missing.
    fn settled_catalogs(&self) -> Result<BTreeMap<u128, Catalog>, ArchiveError> {
        let catalogs = self.catalogs()?;
        let is_whole = catalogs.values().all(|catalog| catalog.missing().is_empty());
        if is_whole { Ok(catalogs) } else { self.catalogs() }
    }

    fn catalogs(&self) -> Result<BTreeMap<u128, Catalog>, ArchiveError> {
        let mut catalogs = BTreeMap::<u128, Catalog>::new();
        self.bucket.list(&name::folder(name::SNAPSHOTS, self.group), &mut |name, bytes| {
            if let Some(name) = SnapshotName::parse(name) {
                catalogs.entry(name.cluster_id).or_default().add_snapshot(name, bytes);
            }
        })?;
        self.list_log(|name, bytes| {
            catalogs.entry(name.cluster_id).or_default().add_log(name, bytes);
        })?;
        Ok(catalogs)
    }

    pub(crate) fn list_log(&self, mut visit: impl FnMut(LogName, u64)) -> Result<(), ArchiveError> {
        Ok(self.bucket.list(&name::folder(name::LOG, self.group), &mut |name, bytes| {
            if let Some(name) = LogName::parse(name) {
                visit(name, bytes);
            }
        })?)
    }

    /// Lists the log objects with entries after `after`, in order. Each has an entry that those
    /// before it lack. There may be holes between them.
    pub fn log_names(&self, cluster_id: u128, after: Index) -> Result<Vec<LogName>, ArchiveError> {
        let mut names = Vec::new();
        let mut reached = after;
        self.list_log(|name, _| {
            if name.cluster_id == cluster_id && name.last > reached.max(name.after) {
                reached = name.last;
                names.push(name);
            }
        })?;
        Ok(names)
    }

    /// Passes the objects of `names` to `visit` in order, until it breaks. Other threads read and
    /// verify the next ones meanwhile.
    pub fn read_log<T>(
        &self,
        names: &[LogName],
        mut visit: impl FnMut(&LogName, Result<LogObject, ArchiveError>) -> ControlFlow<T>,
    ) -> ControlFlow<T> {
        thread::scope(|scope| {
            let start_reader = |first: usize| {
                let (sender, objects) = mpsc::sync_channel(0);
                let mut own = names.iter().skip(first).step_by(READERS);
                scope.spawn(move || own.all(|name| sender.send(self.read_object(*name)).is_ok()));
                objects
            };
            let readers: Vec<_> = (0..READERS.min(names.len())).map(start_reader).collect();
            names.iter().zip(readers.iter().cycle()).try_for_each(|(name, reader)| {
                visit(name, reader.recv().expect("a reader sends each of its objects"))
            })
        })
    }

    /// Verifies an object which shows that no entry after `last` precedes `time_ms`. A catalog
    /// takes that from the names alone, which any writer of the bucket can change.
    pub fn confirm_end(
        &self,
        cluster_id: u128,
        last: Index,
        time_ms: u64,
    ) -> Result<(), ArchiveError> {
        let mut result = Err(ArchiveError::NoLog);
        for _ in 0..END_ATTEMPTS_MAX {
            let mut witnesses = Vec::new();
            self.list_log(|name, _| {
                let covers =
                    name.cluster_id == cluster_id && name.last >= last && name.until_ms >= time_ms;
                witnesses.extend((covers && witnesses.len() < READERS).then_some(name));
            })?;
            for name in witnesses {
                result = self.read_header(name).map(drop);
                if result.is_ok() {
                    return result;
                }
            }
            if !matches!(result, Err(ArchiveError::Bucket(BucketError::Missing { .. }))) {
                break;
            }
        }
        result
    }

    /// Only its end proves that an object is intact, so no entry is used before.
    fn read_object(&self, name: LogName) -> Result<LogObject, ArchiveError> {
        let mut content = Vec::new();
        self.open(&name)?.read_to_end(&mut content)?;
        LogObject::decode(name, content.into())
    }

    /// Verifies a log object in constant memory.
    pub(crate) fn read_header(&self, name: LogName) -> Result<Header, ArchiveError> {
        let mut content = self.open(&name)?;
        let mut header = Vec::new();
        (&mut content).take(HEADER_BYTES as u64).read_to_end(&mut header)?;
        io::copy(&mut content, &mut io::sink())?;
        Header::decode(name, &header)
    }

    /// Reads the start of the newest snapshot, to find out whether the key fits.
    ///
    /// # Errors [`ArchiveError::Envelope`] for a wrong or absent key, or for damage; the bucket's
    /// errors.
    ///
    /// # Blocking
    /// For the bucket.
    pub fn check_key(&self, catalog: &Catalog) -> Result<(), ArchiveError> {
        let Some(newest) = catalog.snapshots().last() else { return Ok(()) };
        Ok(self.open(&newest.name)?.read_exact(&mut [0])?)
    }

    /// Writes a snapshot to `out`, as an ordinary backup. Calls `progress` with the number of
    /// stored bytes that have arrived; its error ends the download.
    pub fn download(
        &self,
        name: SnapshotName,
        out: &mut dyn Write,
        progress: &mut dyn FnMut(u64) -> io::Result<()>,
    ) -> Result<(), ArchiveError> {
        let name = name.to_string();
        let stored = Counted { input: self.bucket.open(&name)?, bytes: 0, progress };
        io::copy(&mut envelope::Reader::new(stored, &name, self.key.as_ref())?, out)?;
        Ok(())
    }

    pub(crate) fn open(&self, name: &dyn fmt::Display) -> Result<impl Read + '_, ArchiveError> {
        let name = name.to_string();
        Ok(envelope::Reader::new(self.bucket.open(&name)?, &name, self.key.as_ref())?)
    }

    /// Stores the about `bytes` of `content` in constant memory. Returns the stored size.
    pub(crate) fn upload(
        &self,
        name: &dyn fmt::Display,
        bytes: u64,
        content: &mut dyn Read,
    ) -> Result<u64, ArchiveError> {
        let name = name.to_string();
        // The fastest compression makes random data up to an eighth larger.
        let upload = self.bucket.create(&name, bytes.saturating_add(bytes / 7))?;
        let stored = Measured { out: upload, bytes: 0 };
        let mut out = envelope::Writer::new(stored, &name, self.key.as_ref())?;
        io::copy(content, &mut out)?;
        let stored = out.finish()?;
        stored.out.finish()?;
        Ok(stored.bytes)
    }
}

/// Reports how many bytes were read.
struct Counted<'a, R> {
    input: R,
    bytes: u64,
    progress: &'a mut dyn FnMut(u64) -> io::Result<()>,
}

impl<R: Read> Read for Counted<'_, R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let count = self.input.read(out)?;
        self.bytes += count as u64;
        (self.progress)(self.bytes)?;
        Ok(count)
    }
}

/// Counts the bytes that were written.
struct Measured<W> {
    out: W,
    bytes: u64,
}

impl<W: Write> Write for Measured<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.out.write(bytes).inspect(|count| self.bytes += *count as u64)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
