//! epoll and eventfd, which mio and tokio need.

use super::{Kind, ObjectId, ProcessId, Queue, State, Waiters};
use squall_hook::{Errno, Result};
use std::collections::BTreeMap;
use std::os::fd::RawFd;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Interest {
    /// The object that the descriptor referred to when it was added.
    object: ObjectId,
    events: u32,
    data: u64,
    /// The queue's wake count at the last report, for `EPOLLET`.
    reported: Option<u64>,
    /// `EPOLLONESHOT` has fired.
    is_spent: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Epoll {
    interests: BTreeMap<RawFd, Interest>,
    /// Woken when an interest is added or changed.
    pub(crate) waiters: Waiters,
}

/// The state of an eventfd.
#[derive(Debug, Default)]
pub(crate) struct Counter {
    pub(crate) value: u64,
    pub(crate) waiters: Waiters,
}

/// The ready events with their user data, and the queues to wait on if there are none.
pub(crate) type Polled = (Vec<(u32, u64)>, Vec<Queue>);

impl State {
    pub(crate) fn epoll(&mut self, object: ObjectId) -> Result<&mut Epoll> {
        match &mut self.objects.get_mut(object).ok_or(Errno::BADF)?.kind {
            Kind::Epoll(epoll) => Ok(epoll),
            _ => Err(Errno::INVAL),
        }
    }

    /// Implements `epoll_ctl`. `wanted` is the event mask and the user data.
    pub(crate) fn control_epoll(
        &mut self,
        process: ProcessId,
        epoll: RawFd,
        operation: i32,
        fd: RawFd,
        wanted: Option<(u32, u64)>,
    ) -> Result<()> {
        let (own, object) = (self.object_id(process, epoll)?, self.object_id(process, fd)?);
        if matches!(self.objects[object].kind, Kind::File(_) | Kind::Directory(_)) {
            return Err(Errno(libc::EPERM));
        }
        let epoll = self.epoll(own)?;
        // Closing a descriptor ends the interest in it.
        let is_known = epoll.interests.get(&fd).is_some_and(|interest| interest.object == object);
        match (operation, is_known) {
            (libc::EPOLL_CTL_ADD, true) => return Err(Errno(libc::EEXIST)),
            (libc::EPOLL_CTL_MOD | libc::EPOLL_CTL_DEL, false) => return Err(Errno(libc::ENOENT)),
            (libc::EPOLL_CTL_DEL, true) => {
                epoll.interests.remove(&fd);
            }
            (libc::EPOLL_CTL_ADD | libc::EPOLL_CTL_MOD, _) => {
                let (events, data) = wanted.ok_or(Errno(libc::EFAULT))?;
                let interest = Interest { object, events, data, reported: None, is_spent: false };
                epoll.interests.insert(fd, interest);
                epoll.waiters.wake();
            }
            _ => return Err(Errno::INVAL),
        }
        Ok(())
    }

    /// Collects up to `limit` ready events.
    pub(crate) fn poll_epoll(
        &mut self,
        process: ProcessId,
        epoll: RawFd,
        limit: usize,
    ) -> Result<Polled> {
        let own = self.object_id(process, epoll)?;
        let interests = self.epoll(own)?.interests.clone();
        let (mut ready, mut queues) = (Vec::new(), vec![Queue::Object(own)]);
        for (fd, interest) in interests {
            if self.object_id(process, fd) != Ok(interest.object) {
                self.epoll(own)?.interests.remove(&fd);
                continue;
            }
            let (events, queue) = self.readiness(process, fd);
            let always = (libc::EPOLLERR | libc::EPOLLHUP) as u32;
            let events = events as u16 as u32 & (interest.events | always);
            let wake_count =
                queue.and_then(|queue| self.waiters(queue)).map(|waiters| waiters.wake_count);
            queues.extend(queue);
            let is_old = (interest.events & libc::EPOLLET as u32) != 0
                && interest.reported.is_some()
                && interest.reported == wake_count;
            if events == 0 || interest.is_spent || is_old || ready.len() == limit {
                continue;
            }
            ready.push((events, interest.data));
            if let Some(interest) = self.epoll(own)?.interests.get_mut(&fd) {
                interest.reported = wake_count;
                interest.is_spent = (interest.events & libc::EPOLLONESHOT as u32) != 0;
            }
        }
        Ok((ready, queues))
    }

    pub(crate) fn counter(&mut self, process: ProcessId, fd: RawFd) -> Option<&mut Counter> {
        match &mut self.object(process, fd).ok()?.kind {
            Kind::Counter(counter) => Some(counter),
            _ => None,
        }
    }
}
