//! epoll setup and eventfd. The waits are in `squall-hook`.

use crate::{list, real, return_value, return_zero};
use core::ffi::{c_int, c_uint};
use libc::epoll_event;
use squall_hook::in_world_or;

list! { epoll_create1 epoll_ctl eventfd }

#[unsafe(no_mangle)]
unsafe extern "C" fn epoll_create1(flags: c_int) -> c_int {
    in_world_or(
        |current, world| return_value(world.create_epoll(current, flags)) as c_int,
        // SAFETY: no memory is involved.
        || unsafe { real::epoll_create1(flags) },
    )
}

#[unsafe(no_mangle)]
unsafe extern "C" fn epoll_ctl(
    epoll: c_int,
    operation: c_int,
    fd: c_int,
    event: *mut epoll_event,
) -> c_int {
    in_world_or(
        |current, world| {
            // SAFETY: the caller passes an event, or null.
            let event = unsafe { event.as_ref() }.copied();
            return_zero(world.control_epoll(current, epoll, operation, fd, event))
        },
        // SAFETY: the caller's own arguments.
        || unsafe { real::epoll_ctl(epoll, operation, fd, event) },
    )
}

#[unsafe(no_mangle)]
unsafe extern "C" fn eventfd(initial: c_uint, flags: c_int) -> c_int {
    in_world_or(
        |current, world| return_value(world.create_counter(current, initial, flags)) as c_int,
        // SAFETY: no memory is involved.
        || unsafe { real::eventfd(initial, flags) },
    )
}
