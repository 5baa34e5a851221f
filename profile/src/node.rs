//! Finds the admin port of a running kvserver and sends HTTP requests to it.
//!
//! `squall_client::http` is not used here, because it would link the hooks into `squall-bench`.

use std::fs;
use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::time::Duration;

/// The time allowed beyond the sampling period: symbolizing is slow on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// A port of another protocol may never respond.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// Gets a page that the node needs `takes` to produce.
///
/// # Errors
/// As for [`request`].
pub fn get(admin: SocketAddr, path: &str, takes: Duration) -> io::Result<String> {
    request(admin, &format!("GET {path}"), "", takes + TIMEOUT)
}

/// Sends an HTTP request such as `GET /status` and returns the body of the response.
///
/// # Errors
/// The server is unreachable, is silent for `timeout`, or responds with a status other than 200.
pub fn request(to: SocketAddr, line: &str, body: &str, timeout: Duration) -> io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&to, CONNECT_TIMEOUT)?;
    stream.set_read_timeout(Some(timeout))?;
    let length = body.len();
    // HTTP/1.0 rules out chunked responses and keep-alive.
    let text = format!("{line} HTTP/1.0\r\nHost: {to}\r\nContent-Length: {length}\r\n\r\n{body}");
    stream.write_all(text.as_bytes())?;
    let mut response = Vec::new();
    stream.read_to_end(&mut response)?;
    let response = String::from_utf8_lossy(&response);
    let (head, body) = response
        .split_once("\r\n\r\n")
        .ok_or_else(|| io::Error::other("the response is not HTTP"))?;
    match head.split(' ').nth(1) {
        Some("200") => Ok(body.to_owned()),
        _ => {
            Err(io::Error::other(format!("{}: {}", head.lines().next().unwrap_or(""), body.trim())))
        }
    }
}

/// Returns the admin port of a kvserver process: the port whose `/status` reports `pid`.
///
/// # Errors
/// The process does not exist or belongs to another user.
pub fn admin_port_of(pid: u32) -> io::Result<Option<SocketAddr>> {
    let listening = listening_ports(pid)?;
    Ok(listening.into_iter().find(|address| {
        let status = request(*address, "GET /status", "", STATUS_TIMEOUT).ok();
        let status = status.and_then(|text| serde_json::from_str::<serde_json::Value>(&text).ok());
        status.is_some_and(|status| status["process_id"] == pid)
    }))
}

fn listening_ports(pid: u32) -> io::Result<Vec<SocketAddr>> {
    let mut sockets = Vec::new();
    for entry in fs::read_dir(format!("/proc/{pid}/fd"))? {
        // The process may close a descriptor during the scan.
        let Ok(target) = entry.and_then(|entry| fs::read_link(entry.path())) else { continue };
        let target = target.to_string_lossy().into_owned();
        sockets.extend(
            target.strip_prefix("socket:[").map(|rest| rest.trim_end_matches(']').to_owned()),
        );
    }
    let table = fs::read_to_string(format!("/proc/{pid}/net/tcp"))?;
    Ok(table
        .lines()
        .filter_map(listener)
        .filter(|(_, inode)| sockets.contains(inode))
        .map(|(at, _)| at)
        .collect())
}

/// Returns the address and inode from a line of `/proc/net/tcp`, if that socket listens.
fn listener(line: &str) -> Option<(SocketAddr, String)> {
    const LISTEN: &str = "0A";
    let fields: Vec<&str> = line.split_whitespace().collect();
    let (address, state, inode) = (fields.get(1)?, fields.get(3)?, fields.get(9)?);
    if *state != LISTEN {
        return None;
    }
    let (ip, port) = address.split_once(':')?;
    // The kernel prints the network-order bytes as a native-endian word.
    let ip = Ipv4Addr::from(u32::from_str_radix(ip, 16).ok()?.to_ne_bytes());
    let ip = if ip.is_unspecified() { Ipv4Addr::LOCALHOST } else { ip };
    Some((
        SocketAddr::new(IpAddr::V4(ip), u16::from_str_radix(port, 16).ok()?),
        (*inode).to_owned(),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[test]
    fn own_listening_ports_are_found() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("it has one");
        assert!(listening_ports(std::process::id()).expect("own").contains(&address));
        drop(listener);
        assert!(!listening_ports(std::process::id()).expect("own").contains(&address));
    }

    #[test]
    fn only_listening_sockets_are_parsed() {
        let line = |state| {
            format!(
                "   0: 0100007F:1C9B 00000000:0000 {state} 00000000:00000000 00:00000000 00000000 \
                 0 0 4711 1 0"
            )
        };
        let expected = ("127.0.0.1:7323".parse().expect("an address"), "4711".to_owned());
        if cfg!(target_endian = "little") {
            assert_eq!(listener(&line("0A")), Some(expected));
        }
        assert_eq!(listener(&line("01")), None);
        assert_eq!(listener("  sl  local_address rem_address   st"), None);
    }
}
