//! The record locks of `fcntl`, between the processes of one host.

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc::{F_RDLCK, F_UNLCK, F_WRLCK, flock};
use squall_sim::{Exit, Simulation};
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::sync::mpsc;
use std::thread::sleep;
use std::time::{Duration, Instant};

const SECOND: Duration = Duration::from_secs(1);

fn open() -> File {
    File::options().read(true).write(true).create(true).truncate(false).open("/file").unwrap()
}

fn bytes(kind: i32, l_start: i64, l_len: i64) -> flock {
    flock { l_type: kind as i16, l_whence: 0, l_start, l_len, l_pid: 0 }
}

fn try_lock(file: &File, kind: i32, start: i64, length: i64) -> nix::Result<i32> {
    fcntl(file, FcntlArg::F_SETLK(&bytes(kind, start, length)))
}

#[test]
fn records_exclude_other_processes_until_a_close_or_a_kill() {
    let outcome = Simulation::new(1).run(|world| {
        let (host, (sender, first)) = (world.add_host("host"), mpsc::channel());
        let holder = host.start("holder", move || {
            let file = open();
            try_lock(&file, F_WRLCK, 0, 30).unwrap();
            // Both split the record.
            try_lock(&file, F_UNLCK, 10, 5).and(try_lock(&file, F_RDLCK, 15, 5)).unwrap();
            sender.send((std::process::id(), file.metadata().unwrap().dev())).unwrap();
            sleep(2 * SECOND);
            drop(open());
            sleep(SECOND);
            try_lock(&file, F_WRLCK, 100, 0).unwrap();
            sleep(Duration::MAX);
        });
        let other = host.start("other", move || {
            let ((process, device), file, start) = (first.recv().unwrap(), open(), Instant::now());
            assert_ne!(file.metadata().unwrap().dev(), device);
            assert_eq!(try_lock(&file, F_WRLCK, 10, 5).and(try_lock(&file, F_RDLCK, 15, 5)), Ok(0));
            assert_eq!(try_lock(&file, F_WRLCK, 15, 1), Err(Errno::EAGAIN));
            let mut query = bytes(F_RDLCK, 25, 0);
            fcntl(&file, FcntlArg::F_GETLK(&mut query)).unwrap();
            assert_eq!(query, flock { l_pid: process as i32, ..bytes(F_WRLCK, 20, 10) });
            let wait = |first| fcntl(&file, FcntlArg::F_SETLKW(&bytes(F_WRLCK, first, 1)));
            assert_eq!((wait(0), start.elapsed().as_secs_f64().round()), (Ok(0), 2.0));
            // The lock of an open file excludes its own process, too.
            let own = fcntl(open(), FcntlArg::F_OFD_SETLK(&bytes(F_RDLCK, 0, 1)));
            assert_eq!(own, Err(Errno::EAGAIN));
            sleep(2 * SECOND);
            assert_eq!((wait(1 << 40), start.elapsed().as_secs_f64().round()), (Ok(0), 10.0));
        });
        sleep(10 * SECOND);
        holder.kill();
        other.wait()
    });
    assert_eq!((outcome.result, outcome.failures), (Ok(Exit::Returned), vec![]));
}
