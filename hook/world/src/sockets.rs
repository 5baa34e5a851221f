//! Socket calls that never wait.

use crate::return_zero;
use core::ffi::c_int;
use libc::{sockaddr, socklen_t};
use squall_hook::{AddressMut, Errno};

list! { bind listen getsockname getpeername }

world_hooks!(
    fn bind(fd: c_int, address: *const sockaddr, length: socklen_t) -> c_int {
        |current, world| {
            if address.is_null() {
                return return_zero(Err(Errno(libc::EFAULT)));
            }
            // SAFETY: the caller passes an address of that length.
            let address =
                unsafe { core::slice::from_raw_parts(address.cast::<u8>(), length as usize) };
            return_zero(world.bind(current, fd, address))
        }
    }

    fn listen(fd: c_int, backlog: c_int) -> c_int {
        |current, world| return_zero(world.listen(current, fd, backlog))
    }

    fn getsockname(fd: c_int, address: *mut sockaddr, length: *mut socklen_t) -> c_int {
        |current, world| {
            // SAFETY: the caller passes space for an address of that length.
            let address = unsafe { AddressMut::new(address, length) };
            return_zero(world.own_address(current, fd, address))
        }
    }

    fn getpeername(fd: c_int, address: *mut sockaddr, length: *mut socklen_t) -> c_int {
        |current, world| {
            // SAFETY: the caller passes space for an address of that length.
            let address = unsafe { AddressMut::new(address, length) };
            return_zero(world.peer_address(current, fd, address))
        }
    }
);
