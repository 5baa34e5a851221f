//! Reads values out of replies, and out of the text of `INFO`.

use squall_client::Reply;

/// Returns the kind of an error reply, such as `WRONGTYPE`: its first word.
pub fn error_code(reply: &Reply) -> Option<&str> {
    let Reply::Error(text) = reply else { return None };
    text.split(' ').next()
}

pub fn integer(reply: &Reply) -> Option<i64> {
    let Reply::Integer(number) = reply else { return None };
    Some(*number)
}

/// Returns a bulk string as text. Bytes that are not UTF-8 are replaced.
pub fn text(reply: &Reply) -> Option<String> {
    let Reply::Bulk(bytes) = reply else { return None };
    Some(String::from_utf8_lossy(bytes).into_owned())
}

/// The reply to `INFO`: lines of the form `name:value`.
pub struct Info(String);

impl Info {
    pub fn from_reply(reply: &Reply) -> Option<Self> {
        text(reply).map(Self)
    }

    pub fn field(&self, name: &str) -> Option<&str> {
        self.0.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
    }

    pub fn number(&self, name: &str) -> Option<u64> {
        self.field(name)?.parse().ok()
    }

    /// Returns the index of each database that has keys, and their number.
    pub fn keys_by_database(&self) -> impl Iterator<Item = (u64, u64)> {
        self.0.lines().filter_map(|line| {
            let (index, counts) = line.strip_prefix("db")?.split_once(":keys=")?;
            Some((index.parse().ok()?, counts.split(',').next()?.parse().ok()?))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn info_matches_whole_names() {
        let reply = Reply::bulk("# Memory\r\nmaxmemory_policy:noeviction\r\nmaxmemory:7\r\n");
        let info = Info::from_reply(&reply).unwrap();
        assert_eq!(info.number("maxmemory"), Some(7));
        assert_eq!(info.field("maxmemory_policy"), Some("noeviction"));
        assert_eq!(info.field("max"), None);
    }
}
