//! A small blocking Redis client.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};

use super::TIMEOUT;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Reply {
    Status(String),
    Error(String),
    Integer(i64),
    Bulk(Vec<u8>),
    Nil,
    Array(Vec<Reply>),
}

impl Reply {
    pub fn ok() -> Reply {
        Reply::Status("OK".into())
    }

    pub fn bulk(value: impl AsRef<[u8]>) -> Reply {
        Reply::Bulk(value.as_ref().to_vec())
    }

    /// Returns the text of a bulk string, a status or an error.
    #[track_caller]
    pub fn text(&self) -> String {
        match self {
            Reply::Status(text) | Reply::Error(text) => text.clone(),
            Reply::Bulk(bytes) => String::from_utf8(bytes.clone()).unwrap(),
            other => panic!("{other:?} has no text"),
        }
    }

    #[track_caller]
    pub fn integer(&self) -> i64 {
        match self {
            Reply::Integer(number) => *number,
            other => panic!("{other:?} is no integer"),
        }
    }
}

pub struct Redis {
    stream: BufReader<TcpStream>,
}

impl Redis {
    pub fn connect(address: SocketAddr) -> io::Result<Redis> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        Ok(Redis { stream: BufReader::new(stream) })
    }

    pub fn connect_unix(path: &std::path::Path) -> io::Result<Redis> {
        // Reads, writes and timeouts are the same for both kinds of socket.
        let socket = std::os::unix::net::UnixStream::connect(path)?;
        let stream = TcpStream::from(std::os::fd::OwnedFd::from(socket));
        stream.set_read_timeout(Some(TIMEOUT))?;
        Ok(Redis { stream: BufReader::new(stream) })
    }

    pub fn connect_as(address: SocketAddr, password: Option<&str>) -> io::Result<Redis> {
        let mut redis = Redis::connect(address)?;
        match password.map(|password| redis.try_call(&["AUTH", password])).transpose()? {
            Some(Reply::Error(text)) => Err(io::Error::other(text)),
            _ => Ok(redis),
        }
    }

    /// Sends raw bytes.
    pub fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.get_mut().write_all(bytes)
    }

    /// Sends commands in one piece and returns their replies.
    pub fn pipeline(&mut self, commands: &[Vec<String>]) -> io::Result<Vec<Reply>> {
        let bytes: Vec<u8> = commands.iter().flat_map(|command| encode(command)).collect();
        self.send(&bytes)?;
        commands.iter().map(|_| self.receive()).collect()
    }

    pub fn try_call<S: AsRef<str>>(&mut self, command: &[S]) -> io::Result<Reply> {
        self.send(&encode(command))?;
        self.receive()
    }

    /// Sends a command and returns its reply. Panics on I/O errors.
    #[track_caller]
    pub fn call<S: AsRef<str>>(&mut self, command: &[S]) -> Reply {
        self.try_call(command).unwrap()
    }

    /// Reads until the server ends the connection.
    pub fn rest(mut self) -> String {
        let mut rest = Vec::new();
        // A reset counts as the end too.
        let _ = self.stream.read_to_end(&mut rest);
        String::from_utf8_lossy(&rest).into_owned()
    }

    /// Sends inline commands, separated by semicolons, and shows their replies.
    pub fn run(&mut self, lines: &str) -> String {
        self.send((lines.replace(';', "\r\n") + "\r\n").as_bytes()).unwrap();
        Vec::from_iter(lines.split(';').map(|_| self.next())).join(", ")
    }

    /// Shows the next reply or message.
    pub fn next(&mut self) -> String {
        fn show(reply: &Reply) -> String {
            match reply {
                Reply::Integer(number) => number.to_string(),
                Reply::Nil => "nil".into(),
                Reply::Array(items) => {
                    format!("[{}]", Vec::from_iter(items.iter().map(show)).join(" "))
                }
                text => text.text(),
            }
        }
        show(&self.receive().unwrap())
    }

    pub fn receive(&mut self) -> io::Result<Reply> {
        let mut line = String::new();
        if self.stream.read_line(&mut line)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let malformed =
            || io::Error::new(io::ErrorKind::InvalidData, format!("malformed reply {line:?}"));
        let (kind, text) = line.trim_end().split_at_checked(1).ok_or_else(malformed)?;
        let number = || text.parse::<i64>().map_err(|_| malformed());
        Ok(match kind {
            "+" => Reply::Status(text.into()),
            "-" => Reply::Error(text.into()),
            ":" => Reply::Integer(number()?),
            "$" | "*" if number()? < 0 => Reply::Nil,
            "$" => {
                let mut bytes = vec![0; number()? as usize + 2];
                self.stream.read_exact(&mut bytes)?;
                bytes.truncate(bytes.len() - 2);
                Reply::Bulk(bytes)
            }
            "*" => Reply::Array((0..number()?).map(|_| self.receive()).collect::<io::Result<_>>()?),
            _ => return Err(malformed()),
        })
    }
}

fn encode<S: AsRef<str>>(command: &[S]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", command.len()).into_bytes();
    for argument in command {
        let argument = argument.as_ref();
        bytes.extend_from_slice(format!("${}\r\n{argument}\r\n", argument.len()).as_bytes());
    }
    bytes
}
