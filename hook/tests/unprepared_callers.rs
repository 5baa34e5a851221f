//! An interruption fails no call whose caller could not handle that, and leaves no connection that
//! would give a reply to the wrong request.

use in_fiber::in_fiber;
use squall_fiber::{CancellationToken, shield, with_deadline};
use squall_hook as _;
use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::Duration;

#[path = "common/in_fiber.rs"]
mod in_fiber;
#[path = "common/without_spare_threads.rs"]
mod without_spare_threads;

const SHORT: Duration = Duration::from_millis(5);

/// Calls `f` after a deadline has passed, and under a cancelled token.
fn interrupted(f: impl Fn() + Send + 'static) {
    in_fiber(move || {
        with_deadline(Duration::ZERO, &f);
        let token = CancellationToken::new();
        token.cancel();
        token.run(&f);
    });
}

fn is_interrupt(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ETIMEDOUT | libc::ECANCELED))
}

/// Returns the client's end first.
fn tcp_pair() -> (TcpStream, TcpStream) {
    shield(|| {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        (TcpStream::connect(listener.local_addr().unwrap()).unwrap(), listener.accept().unwrap().0)
    })
}

#[test]
fn disk_calls_finish() {
    #[repr(align(4096))]
    struct Block([u8; 4096]);
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    interrupted(move || {
        let path = folder.path().join("file");
        for flags in [0, libc::O_DSYNC, libc::O_DIRECT] {
            let mut options = OpenOptions::new();
            let file = options.read(true).write(true).create(true).custom_flags(flags).open(&path);
            let (file, mut block) = (file.unwrap(), Box::new(Block([7; 4096])));
            file.write_all_at(&block.0, 0).and_then(|()| file.sync_all()).unwrap();
            let fd = file.as_raw_fd();
            // SAFETY: no memory is involved.
            unsafe {
                assert_eq!(libc::posix_fallocate(fd, 0, 8192), 0);
                assert_eq!(libc::sync_file_range(fd, 0, 0, libc::SYNC_FILE_RANGE_WRITE), 0);
                libc::posix_fadvise(fd, 0, 0, libc::POSIX_FADV_DONTNEED);
            }
            block.0.fill(0);
            file.read_exact_at(&mut block.0, 0).unwrap();
            assert_eq!(block.0, [7; 4096]);
        }
        assert_eq!(std::fs::copy(&path, folder.path().join("copy")).unwrap(), 8192);
        let (from, to) = (File::open(&path).unwrap(), tempfile::tempfile().unwrap());
        // SAFETY: no memory is involved.
        let sent =
            unsafe { libc::sendfile(to.as_raw_fd(), from.as_raw_fd(), std::ptr::null_mut(), 9) };
        assert_eq!(sent, 9);
    });
}

struct Epoll(OwnedFd);

impl Epoll {
    /// The data of each descriptor is its index.
    fn of(descriptors: &[&dyn AsRawFd]) -> Self {
        // SAFETY: the descriptor is new, and each event is live.
        unsafe {
            let epoll = OwnedFd::from_raw_fd(libc::epoll_create1(libc::EPOLL_CLOEXEC));
            for (index, fd) in (0..).zip(descriptors) {
                let events = (libc::EPOLLIN | libc::EPOLLET) as u32;
                let event = &mut libc::epoll_event { events, u64: index };
                libc::epoll_ctl(epoll.as_raw_fd(), libc::EPOLL_CTL_ADD, fd.as_raw_fd(), event);
            }
            Self(epoll)
        }
    }

    fn wait(&self, timeout_ms: i32) -> Vec<u64> {
        let mut events = [libc::epoll_event { events: 0, u64: 0 }; 4];
        // SAFETY: space for four events.
        let count =
            unsafe { libc::epoll_wait(self.0.as_raw_fd(), events.as_mut_ptr(), 4, timeout_ms) };
        events[..usize::try_from(count).unwrap()].iter().map(|event| event.u64).collect()
    }
}

#[test]
fn event_loop_gets_its_error_from_a_network_socket_and_none_from_its_waker() {
    interrupted(|| {
        let ((mut socket, _peer), (mut woken, mut waker)) =
            (tcp_pair(), UnixStream::pair().unwrap());
        socket.set_nonblocking(true).and_then(|()| woken.set_nonblocking(true)).unwrap();
        let epoll = Epoll::of(&[&woken, &socket]);
        assert_eq!(epoll.wait(-1), [1]);
        // A loop that ignores the socket does not spin.
        assert_eq!(epoll.wait(5), []);
        assert!(is_interrupt(&socket.read(&mut [0]).unwrap_err()));
        waker.write_all(b"x").unwrap();
        assert_eq!(epoll.wait(-1), [0]);
        assert_eq!(woken.read(&mut [0; 2]).unwrap(), 1);
        assert_eq!(woken.read(&mut [0]).unwrap_err().kind(), ErrorKind::WouldBlock);
    });
}

#[test]
fn command_gets_its_output_but_a_read_of_the_program_is_interrupted() {
    interrupted(|| {
        let spawn = |script: &str, errors: Stdio| {
            let mut command = Command::new("sh");
            command.args(["-c", script]).stdout(Stdio::piped()).stderr(errors);
            let sleep = || {
                std::thread::sleep(SHORT);
                Ok(())
            };
            // SAFETY: the closure only sleeps. With it std forks, and waits for `exec` in a read.
            unsafe { command.pre_exec(sleep) };
            command.spawn().unwrap()
        };
        for errors in [Stdio::piped(), Stdio::null()] {
            match spawn("sleep 0.02; echo done", errors).wait_with_output() {
                Ok(output) => assert_eq!(output.stdout, b"done\n"),
                // The child has closed its pipes, but not ended.
                Err(error) => assert!(is_interrupt(&error)),
            }
        }
        let mut child = spawn("exec sleep 3600", Stdio::null());
        let read = child.stdout.as_mut().unwrap().read(&mut [0]);
        child.kill().and_then(|()| shield(|| child.wait())).unwrap();
        assert!(is_interrupt(&read.unwrap_err()));
    });
}

/// Sends a byte, and reads one.
fn request(mut writer: impl Write, mut reader: impl Read, byte: u8) -> io::Result<u8> {
    let mut reply = [0];
    writer.write_all(&[byte]).and_then(|()| reader.read_exact(&mut reply)).map(|()| reply[0])
}

fn abandon_request(writer: impl Write, reader: impl Read, mut server: impl Write) {
    assert!(is_interrupt(&with_deadline(SHORT, || request(writer, reader, 1)).unwrap_err()));
    server.write_all(&[1]).unwrap();
}

#[test]
fn next_request_does_not_get_the_reply_to_an_interrupted_one() {
    in_fiber(|| {
        let (client, server) = tcp_pair();
        abandon_request(&client, &client, &server);
        assert_eq!(request(&client, &client, 2).unwrap_err().kind(), ErrorKind::ConnectionReset);

        let (client, server) = tcp_pair();
        let reader = client.try_clone().unwrap();
        abandon_request(&client, &reader, &server);
        let in_thread = std::thread::spawn(move || request(&client, &reader, 2));
        assert_eq!(in_thread.join().unwrap().unwrap_err().kind(), ErrorKind::ConnectionReset);

        let folder = tempfile::tempdir().unwrap();
        let listener = UnixListener::bind(folder.path().join("socket")).unwrap();
        let client = UnixStream::connect(folder.path().join("socket")).unwrap();
        let server = listener.accept().unwrap().0;
        abandon_request(&client, &client, &server);
        assert_eq!(request(&client, &client, 2).unwrap_err().kind(), ErrorKind::UnexpectedEof);
    });
}

#[test]
fn probes_shields_and_polls_do_not_let_a_late_reply_through() {
    fn assert_reset(client: &TcpStream) {
        assert_eq!(request(client, client, 2).unwrap_err().kind(), ErrorKind::ConnectionReset);
    }
    fn probe(mut client: &TcpStream) {
        client.set_nonblocking(true).unwrap();
        assert_eq!(client.read(&mut [0]).unwrap_err().kind(), ErrorKind::WouldBlock);
        client.set_nonblocking(false).unwrap();
    }
    in_fiber(|| {
        let (client, mut server) = tcp_pair();
        abandon_request(&client, &client, io::sink());
        probe(&client);
        std::thread::scope(|scope| scope.spawn(|| probe(&client)).join().unwrap());
        server.write_all(&[1]).and_then(|()| client.peek(&mut [0])).unwrap();
        assert_reset(&client);

        // Cleanup through a crate that does not know of the late reply.
        let (client, server) = tcp_pair();
        with_deadline(SHORT, || {
            abandon_request(&client, &client, &server);
            shield(|| client.peek(&mut [0]).map(|_| assert_reset(&client))).unwrap();
        });

        // Cleanup on a connection that another fiber has returned to a pool.
        let (client, _server) = tcp_pair();
        squall_fiber::scope(|it| drop(it.spawn(|| abandon_request(&client, &client, io::sink()))));
        with_deadline(Duration::ZERO, || shield(|| assert_reset(&client)));

        let (mut client, mut server) = tcp_pair();
        with_deadline(SHORT, || {
            shield(|| client.write_all(&[1])).unwrap();
            let mut entry =
                libc::pollfd { fd: client.as_raw_fd(), events: libc::POLLIN, revents: 0 };
            // SAFETY: one live entry.
            assert_eq!(unsafe { libc::poll(&raw mut entry, 1, -1) }, -1);
        });
        server.write_all(&[1]).unwrap();
        assert_reset(&client);
    });
}

#[test]
fn next_request_does_not_continue_one_that_was_cut() {
    in_fiber(|| {
        let (mut client, _server) = tcp_pair();
        let long = vec![0; 64 << 20];
        assert!(is_interrupt(&with_deadline(SHORT, || client.write_all(&long)).unwrap_err()));
        assert_eq!(client.write(b"next").unwrap_err().kind(), ErrorKind::ConnectionReset);
    });
}

#[test]
fn connection_survives_when_no_request_is_out_of_step() {
    in_fiber(|| {
        // The caller collects the late reply.
        let (mut client, mut server) = tcp_pair();
        abandon_request(&client, &client, &server);
        shield(|| client.read_exact(&mut [0])).and_then(|()| server.write_all(&[2])).unwrap();
        assert_eq!(request(&client, &client, 2).unwrap(), 2);

        // The deadline covers only a read, as before a heartbeat, and writes to other connections.
        let others = Vec::from_iter((0..64).map(|_| tcp_pair()));
        let read = with_deadline(SHORT, || {
            others.iter().try_for_each(|(other, _)| (&*other).write_all(&[0])).unwrap();
            client.read(&mut [0])
        });
        read.unwrap_err();
        server.write_all(&[3]).unwrap();
        assert_eq!(request(&client, &client, 3).unwrap(), 3);

        // A server prompts an idle client again.
        let (client, server) = tcp_pair();
        abandon_request(&server, &server, &client);
        assert_eq!(request(&server, &server, 2).unwrap(), 1);
    });
}

#[test]
fn pool_that_checks_its_connections_finds_a_good_one() {
    interrupted(|| {
        let check = || {
            let (client, mut server) = tcp_pair();
            squall_fiber::spawn(move || {
                squall_fiber::sleep(10 * SHORT);
                server.read_exact(&mut [0]).and_then(|()| server.write_all(&[1]))
            });
            request(&client, &client, 1)
        };
        let errors: Vec<_> = (0..200).map_while(|_| check().err()).collect();
        assert!((2..200).contains(&errors.len()) && errors.iter().all(is_interrupt));
    });
}
