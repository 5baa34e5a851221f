//! File locks: `flock`, and the record locks of `fcntl`. As on Linux, the two ignore each other.

use super::disk::Inode;
use super::{Attempt, HostId, ObjectId, ProcessId, Queue, State, Stop, Waiters};
use squall_hook::Errno;
use std::ops::Range;
use std::os::fd::RawFd;

/// The locks of one file.
#[derive(Debug, Default)]
pub(super) struct FileLocks {
    /// Of `flock`.
    holders: Vec<ObjectId>,
    is_exclusive: bool,
    /// The records of one owner do not overlap.
    records: Vec<Record>,
    pub(super) waiters: Waiters,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Owner {
    /// Of `F_SETLK`. The process loses the lock when it closes any descriptor of the file.
    Process(ProcessId),
    /// Of `F_OFD_SETLK`.
    OpenFile(ObjectId),
}

#[derive(Debug, Clone)]
struct Record {
    owner: Owner,
    bytes: Range<i64>,
    is_exclusive: bool,
}

impl Record {
    fn overlaps(&self, bytes: &Range<i64>) -> bool {
        self.bytes.start < bytes.end && bytes.start < self.bytes.end
    }

    fn excludes(&self, other: &Self) -> bool {
        self.owner != other.owner
            && self.overlaps(&other.bytes)
            && (self.is_exclusive || other.is_exclusive)
    }

    /// Describes the record as `F_GETLK` does.
    fn describe(&self, lock: &mut libc::flock) {
        let Range { start, end } = self.bytes;
        lock.l_type = if self.is_exclusive { libc::F_WRLCK } else { libc::F_RDLCK } as i16;
        (lock.l_whence, lock.l_start) = (libc::SEEK_SET as i16, start);
        lock.l_len = if end == i64::MAX { 0 } else { end - start };
        lock.l_pid = match self.owner {
            Owner::Process(process) => super::process_number(process),
            Owner::OpenFile(_) => -1,
        };
    }
}

impl FileLocks {
    /// Removes the bytes from the owner's records.
    fn unlock(&mut self, owner: Owner, bytes: &Range<i64>) {
        let rest = |record: Record| {
            if record.owner != owner || !record.overlaps(bytes) {
                return vec![record];
            }
            let parts = [record.bytes.start..bytes.start, bytes.end..record.bytes.end];
            let parts = parts.into_iter().filter(|part| !part.is_empty());
            parts.map(|bytes| Record { bytes, ..record }).collect()
        };
        self.records = self.records.drain(..).flat_map(rest).collect();
        self.waiters.wake();
    }
}

/// Returns the bytes that a `flock` structure means. `base` is the offset that it counts from.
fn bytes_of(lock: &libc::flock, base: i64) -> Result<Range<i64>, Errno> {
    let start = base.checked_add(lock.l_start).ok_or(Errno(libc::EOVERFLOW))?;
    let other = start.checked_add(lock.l_len).ok_or(Errno(libc::EOVERFLOW))?;
    let bytes = if lock.l_len == 0 { start..i64::MAX } else { start.min(other)..start.max(other) };
    if bytes.start < 0 { Err(Errno::INVAL) } else { Ok(bytes) }
}

impl State {
    /// `flock`.
    pub(crate) fn lock_file(
        &mut self,
        process: ProcessId,
        fd: RawFd,
        operation: i32,
    ) -> Attempt<()> {
        let host = self.processes[process].host;
        let id = self.object_id(process, fd)?;
        let Some(inode) = self.objects[id].kind.inode() else {
            return Err(self.refuse(process, "flock of a socket or device").into());
        };
        let is_exclusive = match operation & !libc::LOCK_NB {
            libc::LOCK_UN => {
                self.unlock(host, inode, id);
                return Ok(());
            }
            libc::LOCK_EX => true,
            libc::LOCK_SH => false,
            _ => return Err(Errno::INVAL.into()),
        };
        let locks = self.hosts[host].file_locks.entry(inode).or_default();
        let others = locks.holders.iter().any(|holder| *holder != id);
        if others && (is_exclusive || locks.is_exclusive) {
            return Err(match operation & libc::LOCK_NB {
                0 => Stop::Wait(Queue::File(host, inode)),
                _ => Errno::AGAIN.into(),
            });
        }
        locks.is_exclusive = is_exclusive;
        if !locks.holders.contains(&id) {
            locks.holders.push(id);
        }
        Ok(())
    }

    /// `fcntl` with one of the six commands for record locks. It detects no deadlock.
    pub(crate) fn lock_record(
        &mut self,
        process: ProcessId,
        fd: RawFd,
        command: i32,
        lock: &mut libc::flock,
    ) -> Attempt<()> {
        let host = self.processes[process].host;
        let id = self.object_id(process, fd)?;
        let super::Kind::File(file) = self.objects[id].kind else {
            return Err(self
                .refuse(process, "a record lock on something other than a file")
                .into());
        };
        let base = match lock.l_whence.into() {
            libc::SEEK_SET => 0,
            libc::SEEK_CUR => file.offset as i64,
            libc::SEEK_END => self.hosts[host].disk.length(file.inode) as i64,
            _ => return Err(Errno::INVAL.into()),
        };
        let owner = match command {
            libc::F_GETLK | libc::F_SETLK | libc::F_SETLKW => Owner::Process(process),
            _ => Owner::OpenFile(id),
        };
        let (bytes, is_query) =
            (bytes_of(lock, base)?, matches!(command, libc::F_GETLK | libc::F_OFD_GETLK));
        let locks = self.hosts[host].file_locks.entry(file.inode).or_default();
        let (is_exclusive, wrong_access) = match lock.l_type.into() {
            libc::F_RDLCK => (false, libc::O_WRONLY),
            libc::F_WRLCK => (true, libc::O_RDONLY),
            libc::F_UNLCK if !is_query => {
                locks.unlock(owner, &bytes);
                return Ok(());
            }
            _ => return Err(Errno::INVAL.into()),
        };
        let wanted = Record { owner, bytes, is_exclusive };
        match locks.records.iter().find(|record| record.excludes(&wanted)) {
            Some(record) if is_query => record.describe(lock),
            None if is_query => lock.l_type = libc::F_UNLCK as i16,
            _ if file.access() == wrong_access => return Err(Errno::BADF.into()),
            Some(_) if matches!(command, libc::F_SETLKW | libc::F_OFD_SETLKW) => {
                return Err(Stop::Wait(Queue::File(host, file.inode)));
            }
            Some(_) => return Err(Errno::AGAIN.into()),
            None => {
                locks.unlock(owner, &wanted.bytes);
                locks.records.push(wanted);
            }
        }
        Ok(())
    }

    fn unlock(&mut self, host: HostId, inode: Inode, object: ObjectId) {
        let Some(locks) = self.hosts[host].file_locks.get_mut(&inode) else { return };
        locks.holders.retain(|holder| *holder != object);
        locks.waiters.wake();
    }

    fn unlock_records(&mut self, host: HostId, inode: Inode, owner: Owner) {
        let locks = self.hosts[host].file_locks.get_mut(&inode);
        if let Some(locks) = locks.filter(|it| it.records.iter().any(|it| it.owner == owner)) {
            locks.unlock(owner, &(0..i64::MAX));
        }
    }

    /// Called when a process closes a descriptor.
    pub(super) fn unlock_for_process(&mut self, process: ProcessId, object: ObjectId) {
        if let Some(inode) = self.objects[object].kind.inode() {
            self.unlock_records(self.processes[process].host, inode, Owner::Process(process));
        }
    }

    /// Called when an open file ends. Object ids are global, so this releases no other host's lock.
    pub(super) fn unlock_everywhere(&mut self, object: ObjectId, inode: Inode) {
        for host in 0..self.hosts.len() {
            self.unlock(host, inode, object);
            self.unlock_records(host, inode, Owner::OpenFile(object));
        }
    }
}
