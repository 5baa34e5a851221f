//! epoll setup and eventfd. The waits are in `squall-hook`.

use crate::{return_value, return_zero};
use core::ffi::{c_int, c_uint};
use libc::epoll_event;

list! { epoll_create1 epoll_ctl eventfd }

world_hooks!(
    fn epoll_create1(flags: c_int) -> c_int {
        |current, world| return_value(world.create_epoll(current, flags)) as c_int
    }

    fn epoll_ctl(epoll: c_int, operation: c_int, fd: c_int, event: *mut epoll_event) -> c_int {
        |current, world| {
            // SAFETY: the caller passes an event, or null.
            let event = unsafe { event.as_ref() }.copied();
            return_zero(world.control_epoll(current, epoll, operation, fd, event))
        }
    }

    fn eventfd(initial: c_uint, flags: c_int) -> c_int {
        |current, world| return_value(world.create_counter(current, initial, flags)) as c_int
    }
);
