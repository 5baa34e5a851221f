//! The Unix socket of a node, and its file. `server.rs` serves the connections.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::net::{Shutdown, TcpStream};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use socket2::{Domain, SockAddr, Socket, Type};

/// A listener. Its file is removed when it is closed or dropped.
#[derive(Debug)]
pub struct UnixSocket {
    socket: Socket,
    pub path: Arc<Path>,
    /// Tells its file from one that another process has created since.
    inode: u64,
}

impl UnixSocket {
    /// Listens at `path`, in place of a socket that a crash has left. Without `mode`, the umask
    /// decides who may connect.
    pub fn bind(path: &Path, mode: Option<u32>, backlog: i32) -> io::Result<Self> {
        let address = SockAddr::unix(path)?;
        remove_if_stale(path)?;
        let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
        socket.bind(&address)?;
        let bound = Self { socket, path: path.into(), inode: fs::symlink_metadata(path)?.ino() };
        // Before `listen`, so that no client connects with the permissions of the umask.
        if let Some(mode) = mode {
            fs::set_permissions(path, Permissions::from_mode(mode))?;
        }
        bound.socket.listen(backlog)?;
        Ok(bound)
    }

    /// Waits for a client. Fails after [`Self::close`].
    ///
    /// The result has the type of the other connections, so they share all code. Only the options
    /// and the addresses of TCP do not work with it.
    pub fn accept(&self) -> io::Result<TcpStream> {
        // Unlike `accept` without blocking, this reports a shutdown.
        let mut polled = [PollFd::new(self.socket.as_fd(), PollFlags::POLLIN)];
        poll(&mut polled, PollTimeout::NONE)?;
        if polled[0].revents().is_some_and(|events| events.contains(PollFlags::POLLHUP)) {
            return Err(ErrorKind::NotConnected.into());
        }
        Ok(self.socket.accept()?.0.into())
    }

    /// Removes the file, refuses further clients, and ends a wait in [`Self::accept`].
    pub fn close(&self) {
        let is_own = fs::symlink_metadata(&self.path).is_ok_and(|file| file.ino() == self.inode);
        if is_own && let Err(error) = fs::remove_file(&self.path) {
            log::warn!("cannot remove the socket {}: {error}", self.path.display());
        }
        // It has no cause to fail on a socket that is open.
        _ = self.socket.shutdown(Shutdown::Both);
    }
}

impl Drop for UnixSocket {
    fn drop(&mut self) {
        self.close();
    }
}

fn remove_if_stale(path: &Path) -> io::Result<()> {
    let Ok(file) = fs::symlink_metadata(path) else { return Ok(()) };
    if !file.file_type().is_socket() {
        return Err(io::Error::other("the file exists, and is not a socket"));
    }
    match UnixStream::connect(path) {
        Ok(_) => Err(io::Error::other("another process listens there")),
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => fs::remove_file(path),
        Err(error) => Err(error),
    }
}
