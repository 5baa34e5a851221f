//! `epoll_ctl`. The creation of an epoll instance and its waits are in `squall-hook`.

use crate::return_zero;
use core::ffi::c_int;
use libc::epoll_event;

list! { epoll_ctl }

world_hooks!(
    fn epoll_ctl(epoll: c_int, operation: c_int, fd: c_int, event: *mut epoll_event) -> c_int {
        |current, world| {
            // SAFETY: the caller passes an event, or null.
            let event = unsafe { event.as_ref() }.copied();
            return_zero(world.control_epoll(current, epoll, operation, fd, event))
        }
    }
);
