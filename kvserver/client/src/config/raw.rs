//! Parses both forms of the file into one list of settings. Knows their syntax, but not their keys.

use std::path::Path;

use toml::Spanned;
use toml::de::{DeString, DeTable, DeValue};

use super::NODES_MAX;
use super::problem::{Problem, Problems, without_secret};

pub(super) const FILE_BYTES_MAX: usize = 1 << 20;
/// Each costs one more pass over the file.
const BROKEN_LINES_MAX: usize = 100;
/// The keys whose values are passwords.
pub(super) const SECRET_KEYS: [&str; 2] = ["password", "second_password"];
/// What word processors and chat programs put in the place of `"` and `'`.
const TYPOGRAPHIC_QUOTES: [char; 8] = ['“', '”', '„', '‘', '’', '‚', '«', '»'];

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

    /// Returns the settings in the order of their lines. The errors are those of lines that yield
    /// no setting.
    pub fn parse(self, bytes: &[u8], problems: &mut Problems) -> Vec<RawSetting> {
        match (problems.keep(decode(bytes)), self) {
            (Some(text), Format::Lines) => parse_lines(text, problems),
            (Some(text), Format::Toml) => parse_toml(text, problems),
            (None, _) => Vec::new(),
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
    /// Why there is no value.
    pub flaw: Option<Flaw>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flaw {
    /// The line is not `key=value`, and the key is its first word.
    NoEquals,
    /// The problem with its remedy.
    Value(&'static str),
}

impl RawSetting {
    /// Creates a setting without a value from a key such as `node0ip`.
    fn of_key(line: usize, key: &str) -> Self {
        let (node, name) = split_node_key(key);
        let (key, name) = (key.to_owned(), name.to_owned());
        Self { line, key, node, name, value: String::new(), warning: None, flaw: None }
    }

    pub fn problem(&self, message: impl Into<String>) -> Problem {
        Problem { key: Some(self.key.clone()), ..Problem::of_line(self.line, message) }
    }

    /// Works like `problem`, for a message that may repeat the value.
    pub fn malformed(&self, message: impl Into<String>) -> Problem {
        self.problem(without_secret(message.into(), &self.value) + self.invisible_cause())
    }

    pub fn invisible_cause(&self) -> &'static str {
        invisible_cause(&self.value)
    }
}

/// Names a cause of an error that `text` has, and that an editor hardly shows.
fn invisible_cause(text: &str) -> &'static str {
    if text.contains(TYPOGRAPHIC_QUOTES) {
        "; the line has typographic quotes: replace them with plain ones (\")"
    } else if text.contains('\r') {
        "; the line has a carriage return (CR), which ends no line: use LF or CRLF"
    } else if text.contains('\u{a0}') {
        "; the line has a no-break space: replace it with a plain one"
    } else {
        ""
    }
}

fn decode(bytes: &[u8]) -> Result<&str, Problem> {
    if bytes.len() > FILE_BYTES_MAX {
        let problem = "the file is larger than 1 MiB; name the cluster's configuration file";
        return Err(Problem::of_file(problem));
    }
    // A byte order mark, or half of an ASCII character.
    if matches!(bytes, [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, _, ..] | [_, 0, ..]) {
        let problem = "the file is in UTF-16; save it as UTF-8 (iconv -f UTF-16 -t UTF-8)";
        return Err(Problem::of_line(1, problem));
    }
    let text = std::str::from_utf8(bytes).map_err(|error| {
        let line = bytes[..error.valid_up_to()].split(|byte| *byte == b'\n').count();
        let problem = "the line is not UTF-8, perhaps Latin-1; save the file as UTF-8 (iconv -f \
            LATIN1 -t UTF-8)";
        Problem::of_line(line, problem)
    })?;
    if text.trim().contains('\r') && !text.trim().contains('\n') {
        let problem = "the lines end with a carriage return (CR) alone; save the file with LF or \
            CRLF line ends (tr '\\r' '\\n')";
        return Err(Problem::of_line(1, problem));
    }
    Ok(text)
}

const BAD_QUOTES: &str = "the value begins with a quote but is no TOML string; close the quote, \
    put only a comment after it, and use '…' around a value that contains \" or \\";
const MIXED_QUOTES: &str =
    "the value begins with a plain quote, and a typographic quote does not close it";
const AMBIGUOUS_HASH: &str =
    "` #` may begin a comment or belong to the value; put the value in quotes";
const QUOTES_REMOVED: &str =
    "the quotes are not part of the password; if clients send them, write '\"…\"'";
const COMMENT_REMOVED: &str =
    "the text from ` #` on is a comment; if it belongs to the password, use quotes";
const QUOTES_KEPT: &str =
    "the typographic quotes are part of the password; to quote it, use plain ones (\")";
const INNER_CR: &str = "a carriage return (CR) ends no line, so the text after it is no setting of \
    its own; use LF or CRLF";

/// Strips quotes and comment from the text after `=`. Returns the value and a warning.
fn parse_value(key: &str, text: &str) -> Result<(String, Option<&'static str>), &'static str> {
    // A wrong value of any other key is reported when it is checked.
    let is_password = SECRET_KEYS.contains(&key);
    if text.trim_start().starts_with(['"', '\'']) {
        let line = format!("value={text}");
        let problem = if text.contains(TYPOGRAPHIC_QUOTES) { MIXED_QUOTES } else { BAD_QUOTES };
        let table = DeTable::parse(&line).map_err(|_| problem)?;
        let value = table
            .get_ref()
            .values()
            .find_map(|value| value.get_ref().as_str())
            .ok_or(BAD_QUOTES)?;
        return Ok((value.to_owned(), is_password.then_some(QUOTES_REMOVED)));
    }
    let comment = [" #", "\t#"].iter().filter_map(|mark| text.find(mark)).min();
    let Some(comment) = comment else {
        let seems_quoted = is_password && text.trim().starts_with(TYPOGRAPHIC_QUOTES);
        return Ok((text.trim().to_owned(), seems_quoted.then_some(QUOTES_KEPT)));
    };
    if is_password && !text[comment + 2..].starts_with([' ', '\t']) {
        return Err(AMBIGUOUS_HASH);
    }
    Ok((text[..comment].trim().to_owned(), is_password.then_some(COMMENT_REMOVED)))
}

/// Parses `key=value` lines. A quoted value is a TOML string. Outside quotes, a `#` at the start of
/// a line or after a space begins a comment.
fn parse_lines(text: &str, problems: &mut Problems) -> Vec<RawSetting> {
    let mut settings = Vec::new();
    for (line, content) in (1..).zip(text.trim_start_matches('\u{feff}').lines()) {
        let content = content.trim();
        if content.contains('\r') {
            problems.warnings.push(Problem::of_line(line, INNER_CR));
        }
        if content.is_empty() || content.starts_with('#') {
            continue;
        }
        if content.starts_with('[') {
            let problem = "expected `key=value`; the name of a TOML file must end in .toml";
            problems.add(Problem::of_line(line, problem));
            continue;
        }
        settings.push(parse_line(line, content));
    }
    settings
}

fn parse_line(line: usize, content: &str) -> RawSetting {
    // The `=` of `requirepass a=b` belongs to the value.
    let key_bytes = content.find(|c: char| c.is_whitespace() || "=:".contains(c));
    let (key, rest) = content.split_at(key_bytes.unwrap_or(content.len()));
    let setting = RawSetting::of_key(line, key);
    match rest.trim_start().strip_prefix('=').map(|text| parse_value(key, text)) {
        Some(Ok((value, warning))) => RawSetting { value, warning, ..setting },
        Some(Err(problem)) => RawSetting { flaw: Some(Flaw::Value(problem)), ..setting },
        None => RawSetting { flaw: Some(Flaw::NoEquals), ..setting },
    }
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
fn parse_toml(text: &str, problems: &mut Problems) -> Vec<RawSetting> {
    let mut settings = Vec::new();
    let text = without_broken_lines(text, &mut settings, problems);
    let Ok(document) = DeTable::parse(&text) else { return settings };
    let line_ends: Vec<usize> = text.match_indices('\n').map(|(at, _)| at).collect();
    let line_of = |offset: usize| 1 + line_ends.partition_point(|end| *end < offset);
    for (key, value) in document.get_ref() {
        let line = line_of(key.span().start);
        let key = key.get_ref().as_ref();
        if key != "node" {
            settings.push(toml_setting(line, None, key, value.get_ref()));
            continue;
        }
        let tables = value.get_ref().as_array().and_then(|nodes| {
            nodes.iter().map(|node| node.get_ref().as_table()).collect::<Option<Vec<_>>>()
        });
        if tables.is_none() {
            problems.add(RawSetting::of_key(line, key).problem("expected [[node]] tables"));
        }
        // A table without an `id` is the node after the previous one.
        let mut node = 0;
        for table in tables.into_iter().flatten() {
            let setting = |node, (key, value): (&Spanned<DeString>, &Spanned<DeValue>)| {
                toml_setting(line_of(key.span().start), Some(node), key.get_ref(), value.get_ref())
            };
            let (id, others): (Vec<_>, Vec<_>) =
                table.iter().partition(|(key, _)| key.get_ref() == "id");
            for id in id {
                let id = setting(node, id);
                match id.value.parse::<usize>() {
                    Ok(number @ 1..=NODES_MAX) => node = number - 1,
                    _ => problems.add(id.problem(format!("not a number from 1 to {NODES_MAX}"))),
                }
            }
            settings.extend(others.into_iter().map(|other| setting(node, other)));
            node += 1;
        }
    }
    settings.sort_by_key(|setting| setting.line);
    settings
}

/// Reports and empties the lines that are no TOML, because the parser stops at such a line. One
/// like `maxmemory 2gb` becomes a setting, so that its key gets advice.
fn without_broken_lines(
    text: &str,
    settings: &mut Vec<RawSetting>,
    problems: &mut Problems,
) -> String {
    let mut lines: Vec<&str> = text.split('\n').collect();
    for _ in 0..BROKEN_LINES_MAX {
        let rest = lines.join("\n");
        let Err(error) = DeTable::parse(&rest) else { break };
        let offset = error.span().map_or(0, |span| span.start);
        let index = rest.bytes().take(offset).filter(|byte| *byte == b'\n').count();
        let content = std::mem::take(&mut lines[index]).trim_end_matches('\r');
        let as_line = parse_line(index + 1, content.trim());
        // The error's own text shows the line, and so a password.
        let mut message = error.message().to_owned() + invisible_cause(content);
        if as_line.node.is_some() {
            message +=
                "; a .toml file is read as TOML: for `node0ip=…` lines, rename it to end in .conf";
        } else if !message.contains("duplicate") && as_line.value.starts_with(char::is_numeric) {
            message += "; TOML needs quotes around an address or a number with a unit";
        } else if as_line.flaw == Some(Flaw::NoEquals) && content.starts_with(char::is_alphabetic) {
            settings.push(as_line);
            continue;
        }
        problems.add(Problem::of_line(index + 1, message));
    }
    lines.join("\n")
}

fn toml_setting(line: usize, node: Option<usize>, name: &str, value: &DeValue<'_>) -> RawSetting {
    let key = node.map_or_else(|| name.to_owned(), |node| Format::Toml.node_key(node, name));
    let (value, flaw) = match value {
        DeValue::String(text) => (text.to_string(), None),
        DeValue::Integer(number) => (number.to_string(), None),
        _ => (String::new(), Some(Flaw::Value("expected a string or an integer"))),
    };
    RawSetting { line, key, node, name: name.to_owned(), value, warning: None, flaw }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the settings, or the first error.
    fn parse(format: Format, bytes: &[u8]) -> Result<Vec<RawSetting>, Problem> {
        let mut problems = Problems::default();
        let settings = format.parse(bytes, &mut problems);
        let flaws = settings.iter().filter_map(|setting| match setting.flaw? {
            Flaw::Value(problem) => Some(setting.problem(problem)),
            Flaw::NoEquals => Some(setting.problem("no =")),
        });
        let first = problems.errors.into_iter().chain(flaws).next();
        first.map_or(Ok(settings), Err)
    }

    fn parse_lines(text: &str) -> Result<Vec<RawSetting>, Problem> {
        parse(Format::Lines, text.as_bytes())
    }

    fn parse_toml(text: &str) -> Result<Vec<RawSetting>, Problem> {
        parse(Format::Toml, text.as_bytes())
    }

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
            assert_eq!((error.line, error.message.as_str()), (Some(2), problem));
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
            let error = parse(Format::Toml, bytes).unwrap_err();
            assert!(error.line == Some(line) && error.message.contains(remedy), "{error:?}");
        }
    }

    fn shown(settings: Result<Vec<RawSetting>, Problem>) -> Vec<String> {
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
