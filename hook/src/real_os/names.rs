//! Predicts which name lookups libc answers without the network. Those run on the worker, because
//! they take less time than waking a thread of the blocking pool.
//!
//! libc still makes each lookup, so a wrong prediction cannot change a result. When in doubt, the
//! answer here is no.

use core::ffi::{CStr, c_int};
use squall_fiber::Current;
use std::fs;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

const HOSTS: &str = "/etc/hosts";
const SWITCH: &str = "/etc/nsswitch.conf";
/// libc sends each lookup to this daemon, which may be busy with others.
const CACHE_DAEMON: &str = "/var/run/nscd/socket";
/// libc parses the whole file for each lookup: about 0.3 ms for this size.
const HOSTS_BYTES_MAX: u64 = 64 << 10;
/// A name that was removed so recently may block the worker once.
const CHECK_INTERVAL: Duration = Duration::from_millis(1);
/// The resolver has buffers on the stack, which a small fiber need not have planned for.
const STACK_BYTES_MIN: usize = 64 << 10;
/// glibc's flag, which loads a library.
const AI_IDN: c_int = 0x40 | 0x80;

/// Sets of address families.
const V4: u8 = 1;
const V6: u8 = 2;

/// The inode, size and change time of a file.
type Stamp = Option<(u64, u64, i64, i64)>;

struct Hosts {
    checked: Option<Instant>,
    stamps: [Stamp; 2],
    /// Each name in the file with one family. Empty unless libc tries the file first.
    names: Vec<(String, u8)>,
}

/// std's mutex, because the holder reads files.
static KNOWN: Mutex<Hosts> =
    Mutex::new(Hosts { checked: None, stamps: [None; 2], names: Vec::new() });

/// Whether `getaddrinfo` needs no network for these arguments. If so, spends from the budget.
pub(crate) fn is_local_address(
    current: Current<'_>,
    node: Option<&CStr>,
    service: Option<&CStr>,
    hints: Option<&libc::addrinfo>,
) -> bool {
    let (family, flags) =
        hints.map_or((libc::AF_UNSPEC, libc::AI_ADDRCONFIG), |it| (it.ai_family, it.ai_flags));
    let is_number = |service: &CStr| service.to_bytes().iter().all(u8::is_ascii_digit);
    if (flags & AI_IDN) != 0 || !service.is_none_or(is_number) {
        return false;
    }
    let suffices = |families| match family {
        libc::AF_INET => (families & V4) != 0,
        libc::AF_INET6 if (flags & libc::AI_ALL) == 0 => (families & V6) != 0,
        libc::AF_UNSPEC if (flags & libc::AI_ADDRCONFIG) == 0 => families != 0,
        // libc chooses a family by the machine's interfaces, or looks up both.
        _ => families == V4 | V6,
    };
    is_local(current, node.filter(|_| (flags & libc::AI_NUMERICHOST) == 0), suffices)
}

/// As [`is_local_address`], for `gethostbyname2_r`.
pub(crate) fn is_local_host(current: Current<'_>, name: &CStr, family: c_int) -> bool {
    let wanted = if family == libc::AF_INET6 { V6 } else { V4 };
    family != libc::AF_UNSPEC && is_local(current, Some(name), |families| (families & wanted) != 0)
}

fn is_local(current: Current<'_>, name: Option<&CStr>, suffices: impl Fn(u8) -> bool) -> bool {
    if (&raw const name as usize).saturating_sub(current.stack().start) < STACK_BYTES_MIN {
        return false;
    }
    current.spend_budget();
    name.is_none_or(|name| {
        name.to_str().is_ok_and(|name| name.parse::<IpAddr>().is_ok() || suffices(families(name)))
    })
}

fn families(name: &str) -> u8 {
    let mut hosts = KNOWN.lock().unwrap_or_else(PoisonError::into_inner);
    let now = Instant::now();
    if hosts.checked.is_none_or(|checked| now - checked >= CHECK_INTERVAL) {
        let stamps = [HOSTS, SWITCH].map(stamp);
        if stamps != hosts.stamps {
            let is_small = stamps[0].is_some_and(|(_, bytes, ..)| bytes <= HOSTS_BYTES_MAX);
            hosts.names =
                squall_fiber::shield(|| is_small.then(load).flatten()).unwrap_or_default();
        }
        (hosts.checked, hosts.stamps) = (Some(now), stamps);
    }
    let entries = hosts.names.iter().filter(|(known, _)| known.eq_ignore_ascii_case(name));
    entries.fold(0, |families, (_, family)| families | family)
}

fn stamp(path: &str) -> Stamp {
    fs::metadata(path).ok().map(|file| (file.ino(), file.size(), file.ctime(), file.ctime_nsec()))
}

fn load() -> Option<Vec<(String, u8)>> {
    let is_used =
        stamp(CACHE_DAEMON).is_none() && tries_files_first(&fs::read_to_string(SWITCH).ok()?);
    is_used.then(|| fs::read_to_string(HOSTS).ok().map(|text| parse_hosts(&text)))?
}

fn without_comments(text: &str) -> impl Iterator<Item = &str> {
    text.lines().filter_map(|line| line.split('#').next())
}

/// Whether a name that is found in the file ends the lookup.
fn tries_files_first(switch: &str) -> bool {
    let mut lines = without_comments(switch)
        .filter_map(|line| line.trim_start().strip_prefix("hosts")?.trim_start().strip_prefix(':'));
    let (Some(line), None) = (lines.next(), lines.next()) else { return false };
    let mut sources = line.split_ascii_whitespace();
    sources.next() == Some("files") && sources.next().is_none_or(|next| !next.starts_with('['))
}

fn parse_hosts(text: &str) -> Vec<(String, u8)> {
    let mut names = Vec::new();
    for mut words in without_comments(text).map(str::split_ascii_whitespace) {
        if let Some(Ok(address)) = words.next().map(str::parse::<IpAddr>) {
            let family = if address.is_ipv4() { V4 } else { V6 };
            names.extend(words.map(|name| (name.to_owned(), family)));
        }
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_leading_unconditional_files_source_counts() {
        for (switch, expected) in [
            ("passwd: ldap\nhosts:\tfiles dns # comment", true),
            ("hosts: files mdns4_minimal [NOTFOUND=return] dns", true),
            ("hosts: dns files", false),
            ("hosts: files [SUCCESS=continue] dns", false),
            ("hosts: files\nhosts: dns", false),
            ("#hosts: files", false),
        ] {
            assert_eq!(tries_files_first(switch), expected, "{switch}");
        }
    }

    #[test]
    fn hosts_have_names_aliases_and_families() {
        let names = parse_hosts("127.0.0.1 a b # c\n\n::1\ta\n300.0.0.1 d\n#10.0.0.1 e");
        assert_eq!(names, [("a".into(), V4), ("b".into(), V4), ("a".into(), V6)]);
    }
}
