//! Commands and replies on one socket, without retries.

use std::io::{self, BufRead, BufReader, ErrorKind, Write};
use std::time::Duration;

use squall_client::Reply;
use squall_client::resp_client::{encode_command, receive_frame};
use squall_resp::Frame;

use super::socket::{Socket, is_timeout};
use super::url::Login;

/// The server has answered `AUTH` or `SELECT` with an error, so a retry is of no use.
#[derive(Debug, thiserror::Error)]
#[error("the server refuses {command}: {text}")]
pub struct LoginRefused {
    command: &'static str,
    text: String,
}

/// An error reply is `Ok`. After an `Err` the connection is unusable.
pub struct Connection {
    input: BufReader<Socket>,
    /// The commands that were pushed and not yet flushed.
    output: Vec<u8>,
    /// For each step of I/O.
    timeout: Duration,
}

impl Connection {
    /// Authenticates and selects the database. Fails with [`LoginRefused`] or an `io::Error`.
    pub fn open(socket: Socket, login: &Login, timeout: Duration) -> anyhow::Result<Self> {
        socket.options().set_read_timeout(Some(timeout))?;
        socket.options().set_write_timeout(Some(timeout))?;
        let mut connection = Self { input: BufReader::new(socket), output: Vec::new(), timeout };
        let password = login.password.as_deref();
        let auth = match (&login.user, password) {
            (None, None) => None,
            (None, Some(password)) => Some(command!["AUTH", password]),
            // A user with `nopass` accepts any password.
            (Some(user), password) => Some(command!["AUTH", user, password.unwrap_or_default()]),
        };
        if let Some(auth) = auth
            && let Reply::Error(text) = connection.call(&auth)?
        {
            // The error for an unknown command quotes its arguments.
            let mut text = text.split(", with args").next().unwrap_or_default().to_owned();
            if password.is_none() {
                text.push_str(" (no password was given; use --password-file)");
            }
            return Err(LoginRefused { command: "AUTH", text }.into());
        }
        if let Some(index @ 1..) = login.database
            && let Reply::Error(text) = connection.call(&command!["SELECT", index.to_string()])?
        {
            return Err(LoginRefused { command: "SELECT", text: text.into_owned() }.into());
        }
        Ok(connection)
    }

    /// Sends a command and waits for its reply.
    pub fn call(&mut self, command: &[impl AsRef<[u8]>]) -> io::Result<Reply> {
        self.push(command);
        self.flush()?;
        self.receive()
    }

    /// Adds a command to those that [`Self::flush`] sends.
    pub fn push(&mut self, command: &[impl AsRef<[u8]>]) {
        encode_command(&Vec::from_iter(command.iter().map(AsRef::as_ref)), &mut self.output);
    }

    pub fn flush(&mut self) -> io::Result<()> {
        let socket = self.input.get_mut();
        let result = socket.write_all(&self.output).and_then(|()| socket.flush());
        self.output.clear();
        result.map_err(|error| self.explain(error))
    }

    pub fn receive(&mut self) -> io::Result<Reply> {
        self.receive_frame().map(Reply::from)
    }

    /// As [`Self::receive`], but a push differs from an array.
    pub fn receive_frame(&mut self) -> io::Result<Frame> {
        receive_frame(&mut self.input).map_err(|error| self.explain(error))
    }

    /// Waits for the first byte of a reply. Returns false after `timeout`, which may be zero.
    pub fn poll(&mut self, timeout: Duration) -> io::Result<bool> {
        self.input.get_ref().options().set_nonblocking(timeout.is_zero())?;
        self.input.get_ref().options().set_read_timeout(Some(timeout))?;
        let has_ended = self.input.fill_buf().map(<[u8]>::is_empty);
        self.input.get_ref().options().set_nonblocking(false)?;
        self.input.get_ref().options().set_read_timeout(Some(self.timeout))?;
        match has_ended {
            Ok(false) => Ok(true),
            Ok(true) => Err(self.explain(ErrorKind::UnexpectedEof.into())),
            Err(error) if is_timeout(&error) || error.kind() == ErrorKind::Interrupted => Ok(false),
            Err(error) => Err(self.explain(error)),
        }
    }

    /// Returns the socket, for another protocol such as replication. Unread input is lost.
    pub fn into_socket(self) -> Socket {
        self.input.into_inner()
    }

    fn explain(&self, error: io::Error) -> io::Error {
        match error.kind() {
            // `BrokenPipe` is left to standard output, where it is no failure.
            ErrorKind::UnexpectedEof | ErrorKind::BrokenPipe | ErrorKind::ConnectionReset => {
                io::Error::new(ErrorKind::UnexpectedEof, "the server has closed the connection")
            }
            _ if is_timeout(&error) => {
                let text = format!("no response within {} s", self.timeout.as_secs());
                io::Error::new(ErrorKind::TimedOut, text)
            }
            _ => error,
        }
    }
}
