//! Parses both forms of the file into one list of settings. Knows their syntax, but not their keys.

use std::path::Path;

use toml::de::{DeTable, DeValue};

pub(super) const FILE_BYTES_MAX: usize = 1 << 20;

/// The form of a file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    /// `node0ip=127.0.0.1`
    Lines,
    /// TOML with `[[node]]` tables.
    Toml,
}

impl Format {
    pub fn of(path: &Path) -> Format {
        match path.extension() {
            Some(extension) if extension.eq_ignore_ascii_case("toml") => Format::Toml,
            _ => Format::Lines,
        }
    }

    /// Returns the settings in the order of their lines.
    pub fn parse(self, bytes: &[u8]) -> Result<Vec<RawSetting>, Malformed> {
        let text = decode(bytes)?;
        match self {
            Format::Lines => parse_lines(text),
            Format::Toml => parse_toml(text),
        }
    }

    /// Spells the key of a node's setting, such as `redis_port`, for a message.
    pub fn node_key(self, index: usize, name: &str) -> String {
        match self {
            Format::Lines => format!("node{index}{}", name.replace('_', "")),
            Format::Toml => format!("node[{index}].{name}"),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RawSetting {
    /// From 1.
    pub line: usize,
    /// The key as the user wrote it, or would write it.
    pub key: String,
    /// The node it belongs to, from 0; `None` for a setting of the cluster.
    pub node: Option<usize>,
    /// The name without the node.
    pub name: String,
    pub value: String,
    /// Why the value may not be the intended one.
    pub warning: Option<&'static str>,
}

impl RawSetting {
    pub fn malformed(&self, problem: impl Into<String>) -> Malformed {
        Malformed::key(self.line, &self.key, problem)
    }
}

/// A `ConfigError::Invalid` without its path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Malformed {
    pub line: Option<usize>,
    pub key: Option<String>,
    /// Includes the remedy.
    pub problem: String,
}

impl Malformed {
    pub fn file(problem: impl Into<String>) -> Self {
        Self { line: None, key: None, problem: problem.into() }
    }

    fn line(line: usize, problem: impl Into<String>) -> Self {
        Self { line: Some(line), ..Self::file(problem) }
    }

    fn key(line: usize, key: &str, problem: impl Into<String>) -> Self {
        Self { key: Some(key.to_owned()), ..Self::line(line, problem) }
    }
}

fn decode(bytes: &[u8]) -> Result<&str, Malformed> {
    if bytes.len() > FILE_BYTES_MAX {
        let problem = "the file is larger than 1 MiB; name the cluster's configuration file";
        return Err(Malformed::file(problem));
    }
    // A byte order mark, or half of an ASCII character.
    if matches!(bytes, [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, _, ..] | [_, 0, ..]) {
        let problem = "the file is in UTF-16; save it as UTF-8 (iconv -f UTF-16 -t UTF-8)";
        return Err(Malformed::line(1, problem));
    }
    std::str::from_utf8(bytes).map_err(|error| {
        let line = bytes[..error.valid_up_to()].split(|byte| *byte == b'\n').count();
        let problem = "the line is not UTF-8, perhaps Latin-1; save the file as UTF-8 (iconv -f \
            LATIN1 -t UTF-8)";
        Malformed::line(line, problem)
    })
}

const BAD_QUOTES: &str = "the value begins with a quote but is no TOML string; close the quote, \
    put only a comment after it, and use '…' around a value that contains \" or \\";
const AMBIGUOUS_HASH: &str =
    "` #` may begin a comment or belong to the value; put the value in quotes";
const QUOTES_REMOVED: &str =
    "the quotes are not part of the password; if clients send them, write '\"…\"'";
const COMMENT_REMOVED: &str =
    "the text from ` #` on is a comment; if it belongs to the password, use quotes";

/// Strips quotes and comment from the text after `=`. Returns the value and a warning.
fn parse_value(key: &str, text: &str) -> Result<(String, Option<&'static str>), &'static str> {
    // A wrong value of any other key is reported when it is checked.
    let is_password = key == "password";
    if text.trim_start().starts_with(['"', '\'']) {
        let line = format!("value={text}");
        let table = DeTable::parse(&line).map_err(|_| BAD_QUOTES)?;
        let value = table
            .get_ref()
            .values()
            .find_map(|value| value.get_ref().as_str())
            .ok_or(BAD_QUOTES)?;
        return Ok((value.to_owned(), is_password.then_some(QUOTES_REMOVED)));
    }
    let comment = [" #", "\t#"].iter().filter_map(|mark| text.find(mark)).min();
    let Some(comment) = comment else { return Ok((text.trim().to_owned(), None)) };
    if is_password && !text[comment + 2..].starts_with([' ', '\t']) {
        return Err(AMBIGUOUS_HASH);
    }
    Ok((text[..comment].trim().to_owned(), is_password.then_some(COMMENT_REMOVED)))
}

/// Parses `key=value` lines. A quoted value is a TOML string. Outside quotes, a `#` at the start of
/// a line or after a space begins a comment.
fn parse_lines(text: &str) -> Result<Vec<RawSetting>, Malformed> {
    let mut settings = Vec::new();
    for (line, content) in (1..).zip(text.trim_start_matches('\u{feff}').lines()) {
        let content = content.trim();
        if content.is_empty() || content.starts_with('#') {
            continue;
        }
        let Some((key, value)) = content.split_once('=') else {
            let remedy = if content.starts_with('[') {
                "; the name of a TOML file must end in .toml"
            } else {
                ""
            };
            let problem = format!("expected `key=value`, found `{content}`{remedy}");
            return Err(Malformed::line(line, problem));
        };
        let key = key.trim();
        let (value, warning) =
            parse_value(key, value).map_err(|problem| Malformed::key(line, key, problem))?;
        let (node, name) = split_node_key(key);
        settings.push(RawSetting {
            line,
            key: key.to_owned(),
            node,
            name: name.to_owned(),
            value,
            warning,
        });
    }
    Ok(settings)
}

/// Splits `node12port` into 12 and `port`.
fn split_node_key(key: &str) -> (Option<usize>, &str) {
    let Some(rest) = key.strip_prefix("node") else { return (None, key) };
    let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
    match rest[..digits].parse() {
        Ok(node) => (Some(node), &rest[digits..]),
        Err(_) => (None, key),
    }
}

/// Parses TOML: top-level keys for the cluster, and a `[[node]]` table for each node.
fn parse_toml(text: &str) -> Result<Vec<RawSetting>, Malformed> {
    let line_ends: Vec<usize> = text.match_indices('\n').map(|(at, _)| at).collect();
    let line_of = |offset: usize| 1 + line_ends.partition_point(|end| *end < offset);
    let document = DeTable::parse(text).map_err(|error| {
        let mut problem = error.message().to_owned();
        if text.lines().any(|line| split_node_key(line.trim_start()).0.is_some()) {
            problem +=
                "; a .toml file is read as TOML: for `node0ip=…` lines, rename it to end in .conf";
        }
        Malformed { line: error.span().map(|span| line_of(span.start)), key: None, problem }
    })?;
    let mut settings = Vec::new();
    for (key, value) in document.get_ref() {
        let line = line_of(key.span().start);
        let key = key.get_ref().as_ref();
        if key != "node" {
            settings.push(toml_setting(line, None, key, value.get_ref())?);
            continue;
        }
        let not_nodes = || Malformed::key(line, key, "expected [[node]] tables");
        let DeValue::Array(nodes) = value.get_ref() else { return Err(not_nodes()) };
        for (node, table) in nodes.iter().enumerate() {
            let DeValue::Table(table) = table.get_ref() else { return Err(not_nodes()) };
            for (key, value) in table {
                let line = line_of(key.span().start);
                settings.push(toml_setting(line, Some(node), key.get_ref(), value.get_ref())?);
            }
        }
    }
    settings.sort_by_key(|setting| setting.line);
    Ok(settings)
}

fn toml_setting(
    line: usize,
    node: Option<usize>,
    name: &str,
    value: &DeValue<'_>,
) -> Result<RawSetting, Malformed> {
    let key = node.map_or_else(|| name.to_owned(), |node| Format::Toml.node_key(node, name));
    let value = match value {
        DeValue::String(text) => text.to_string(),
        DeValue::Integer(number) => number.to_string(),
        _ => {
            let problem = "expected a string or an integer";
            return Err(Malformed::key(line, &key, problem));
        }
    };
    Ok(RawSetting { line, key, node, name: name.to_owned(), value, warning: None })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_values_are_those_of_toml() {
        for (text, value) in [
            (r#""my secret #1" # note"#, "my secret #1"),
            (r#"'"a\b"'"#, r#""a\b""#),
            (r#" "a\tb""#, "a\tb"),
        ] {
            for line in [format!("password={text}"), format!("reads={text}")] {
                assert_eq!(parse_lines(&line).unwrap()[0].value, value);
                assert_eq!(parse_toml(&line).unwrap()[0].value, value);
            }
        }
    }

    #[test]
    fn doubtful_passwords_are_reported() {
        assert_eq!(parse_value("password", "a#b\"c"), Ok(("a#b\"c".into(), None)));
        assert_eq!(parse_value("password", "a # note"), Ok(("a".into(), Some(COMMENT_REMOVED))));
        assert_eq!(parse_value("password", "\"a\""), Ok(("a".into(), Some(QUOTES_REMOVED))));
        for (text, problem) in
            [("my secret #1", AMBIGUOUS_HASH), ("\"open", BAD_QUOTES), ("'a'b", BAD_QUOTES)]
        {
            let error = parse_lines(&format!("\npassword={text}")).unwrap_err();
            assert_eq!((error.line, error.problem.as_str()), (Some(2), problem));
        }
    }

    #[test]
    fn other_encodings_and_forms_get_a_line_and_a_remedy() {
        let cases: [(&[u8], _, _); 3] = [
            (b"\xff\xfea\0", 1, "UTF-16"),
            (b"a=1\n# caf\xe9\n", 2, "Latin-1"),
            (b"\nnode0ip=127.0.0.1", 2, ".conf"),
        ];
        for (bytes, line, remedy) in cases {
            let error = decode(bytes).and_then(parse_toml).unwrap_err();
            assert!(error.line == Some(line) && error.problem.contains(remedy), "{error:?}");
        }
    }

    fn shown(settings: Result<Vec<RawSetting>, Malformed>) -> Vec<String> {
        let show = |setting: RawSetting| {
            format!(
                "{}: {} [{:?} {}] = {}",
                setting.line, setting.key, setting.node, setting.name, setting.value
            )
        };
        settings.unwrap().into_iter().map(show).collect()
    }

    #[test]
    fn lines_with_comments_and_spaces() {
        let text = "\u{feff}# head\n\n node0ip = 127.0.0.1 # here\nnode12port=1\r\n\
            password=a=b#c\nnode=1\nnodes=2\n";
        assert_eq!(
            shown(parse_lines(text)),
            [
                "3: node0ip [Some(0) ip] = 127.0.0.1",
                "4: node12port [Some(12) port] = 1",
                "5: password [None password] = a=b#c",
                "6: node [None node] = 1",
                "7: nodes [None nodes] = 2",
            ]
        );
        assert_eq!(parse_lines("a=1\nnonsense\n").unwrap_err().line, Some(2));
    }

    #[test]
    fn toml_with_lines() {
        let text = "password = \"a # b\"\n\n[[node]]\nip = \"::1\"\nport = 7_001\n[[node]]\nport \
            = \"1\"\n";
        assert_eq!(
            shown(parse_toml(text)),
            [
                "1: password [None password] = a # b",
                "4: node[0].ip [Some(0) ip] = ::1",
                "5: node[0].port [Some(0) port] = 7001",
                "7: node[1].port [Some(1) port] = 1",
            ]
        );
        for (text, line) in [
            ("a = 1\nb = \n", 2),
            ("a = 1\na = 2\n", 2),
            ("\nnode = 1\n", 2),
            ("x = 1.5\n", 1),
            ("[t]\n", 1),
        ] {
            assert_eq!(parse_toml(text).unwrap_err().line, Some(line), "{text:?}");
        }
    }
}
