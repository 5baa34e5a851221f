//! A process whose fibers have ended can do what needs a single thread. It runs without libtest,
//! which has threads of its own.

use squall_iomanager::IoManager;
use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Stdio};

fn unshare_memory() -> Result<(), ErrorKind> {
    // SAFETY: changes nothing, and fails if another thread uses the memory.
    let has_failed = unsafe { libc::unshare(libc::CLONE_VM) } != 0;
    if has_failed { Err(std::io::Error::last_os_error().kind()) } else { Ok(()) }
}

/// Uses the reactor, the blocking pool and a dedicated thread.
fn work(listener: TcpListener) {
    let address = listener.local_addr().unwrap();
    let client = squall_hook::spawn(move || TcpStream::connect(address)?.write_all(b"x"));
    listener.accept().unwrap().0.read_exact(&mut [0]).unwrap();
    client.join().unwrap().unwrap();
    squall_fiber::run_blocking(|| ());
    let _ = squall_fiber::with_current(|current| current.unwrap().dedicate_thread());
}

fn main() {
    if unshare_memory().is_err() {
        return squall_test_support::skip!("unshare is not permitted");
    }
    let (manager, listener) = (IoManager::new(2, false).unwrap(), TcpListener::bind("127.0.0.1:0"));
    let listener = listener.unwrap();
    for _ in 0..3 {
        let [first, second] = [(); 2].map(|()| listener.try_clone().unwrap());
        squall_hook::spawn(|| work(first)).join().unwrap();
        manager.spawn(|| work(second)).join().unwrap();
        assert_eq!(unshare_memory(), Ok(()));
    }
    let parked = squall_hook::spawn(squall_hook::park);
    assert_eq!(unshare_memory(), Err(ErrorKind::InvalidInput));
    parked.fiber().unpark();
    parked.join().unwrap();
    assert_eq!(unshare_memory(), Ok(()));
    // The end of the thread that has started a child would send it the parent-death signal.
    let start = || Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
    let mut child = squall_hook::spawn(start).join().unwrap();
    assert_eq!(unshare_memory(), Err(ErrorKind::InvalidInput));
    assert!(child.wait().unwrap().success());
    assert_eq!(unshare_memory(), Ok(()));
    manager.stop();
    assert_eq!(unshare_memory(), Ok(()));
}
