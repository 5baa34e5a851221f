//! Says what a user may have meant by an unknown key, or by a line without `=`.
//!
//! Such a key may be a password that has lost its place, so it is repeated only if it looks like a
//! key.

use super::keys::{self, NODE_KEYS};
use super::problem::Problem;
use super::raw::{Flaw, Format, RawSetting};
use super::redis::{self, Equivalent};

/// Bounds the work of a comparison. No key is longer.
const KEY_BYTES_MAX: usize = 64;
/// One typing error is tolerated for this many letters of a key, up to [`TYPOS_MAX`].
const LETTERS_PER_TYPO: usize = 4;
const TYPOS_MAX: usize = 3;
/// Other words for a node's `ip`.
const HOST_WORDS: [&str; 4] = ["host", "hostname", "address", "addr"];

/// Rejects a setting whose key does not exist.
pub(super) fn unknown_key(setting: &RawSetting, format: Format) -> Problem {
    let has_equals = setting.flaw != Some(Flaw::NoEquals);
    let cause = if has_equals { "unknown" } else { "expected `key=value`" };
    let is_cluster_key = keys::Key::find(keys::current_name(&setting.name)).is_some();
    if format == Format::Toml && setting.node.is_some() && is_cluster_key {
        return setting.problem("not a key of a node; move it above the first [[node]]");
    }
    // The table has prefixes, which a password may begin with too.
    let is_plain = setting.name.chars().all(|c| c.is_ascii_alphabetic() || "-_".contains(c));
    let redis_key = setting.name.replace('_', "-");
    let equivalent = Equivalent::of(&redis_key).filter(|_| {
        is_plain && (setting.node.is_none() || format == Format::Toml && redis_key != "port")
    });
    let exact = candidates(setting, format).find(|(name, _)| plain(name) == plain(&setting.name));
    // Redis's `cluster-port` is that of its bus.
    let equivalent = equivalent.filter(|_| setting.name != "cluster_port");
    if let (Some(equivalent), None) = (equivalent, &exact) {
        let advice = advise(&redis_key, equivalent, format);
        return setting.problem(format!("{cause}; this is a key of Redis: {advice}"));
    }
    let (remedy, is_typo) = match closest(setting, format) {
        Some((key, distance)) => (format!("; did you mean `{key}`?"), distance <= TYPOS_MAX),
        None if has_equals => (format!("; {}", list_keys(setting, format)), false),
        None => ("; begin a comment with #".to_owned(), false),
    };
    let is_word = is_plain
        && setting.name.len() <= KEY_BYTES_MAX
        && !setting.name.contains(char::is_uppercase)
        && !setting.name.contains("pass")
        // Base64 ends with `=`.
        && setting.value.starts_with(|c| c != '=');
    if exact.is_some() || (has_equals && (is_typo || is_word)) {
        setting.problem(format!("{cause}{remedy}"))
    } else {
        let cause = if has_equals { "unknown key" } else { cause };
        Problem::of_line(setting.line, format!("{cause}{remedy}"))
    }
}

fn advise(redis_key: &str, equivalent: Equivalent, format: Format) -> String {
    match equivalent {
        Equivalent::Key(key) => format!("write `{key}=…`"),
        Equivalent::NodeKey(name) => {
            format!("write `{}=…`, and so on for each node", format.node_key(0, name))
        }
        Equivalent::ConfigSet => format!("run `CONFIG SET {redis_key} …`; the cluster stores it"),
        Equivalent::NodeSet => format!("run `CONFIG SET {redis_key} …` at each node"),
        Equivalent::Instead(remedy) => remedy.to_owned(),
        Equivalent::Needless(reason) => format!("remove it, because {reason}"),
    }
}

/// Returns the names that the setting's may be a form of, each with the key to write.
fn candidates(setting: &RawSetting, format: Format) -> impl Iterator<Item = (String, String)> {
    let mut all = Vec::new();
    let node_names = NODE_KEYS.iter().map(|name| (*name, *name));
    let node_names = node_names.chain(HOST_WORDS.map(|word| (word, "ip")));
    if let Some(node) = setting.node {
        all.extend(node_names.map(|(name, ours)| (name.into(), format.node_key(node, ours))));
        return all.into_iter();
    }
    all.extend(keys::names().into_iter().map(|name| (name.into(), name.into())));
    all.extend(keys::ALIASES.map(|(old, current)| (old.into(), current.into())));
    // As in `Node1IP` and `node_1_ip`.
    let digits: String = setting.name.matches(|c: char| c.is_ascii_digit()).take(2).collect();
    let node = digits.parse().unwrap_or(0);
    all.extend(
        node_names.map(|(name, ours)| (format!("node{node}{name}"), format.node_key(node, ours))),
    );
    all.into_iter()
}

/// Returns the key that the user has most likely meant, and its distance from the given one.
fn closest(setting: &RawSetting, format: Format) -> Option<(String, usize)> {
    if setting.name.len() > KEY_BYTES_MAX {
        return None;
    }
    let given = plain(&setting.name);
    let lower_case = setting.name.to_lowercase();
    let distance = |name: &str| {
        let typos = strsim::osa_distance(&given, &plain(name));
        if typos <= (name.len() / LETTERS_PER_TYPO).min(TYPOS_MAX) {
            return Some(typos);
        }
        // As `max_connections` and `election_timeout` do.
        let has_word = |word: &str| name.split('_').any(|own| own == word);
        let has_all_words = lower_case.split(['_', '-', '.']).all(has_word);
        has_all_words.then_some(TYPOS_MAX + typos)
    };
    let of_redis = redis::renamed_keys().filter(|_| setting.node.is_none());
    // As `sentinel_port` does, the key may lack its node.
    let of_nodes = NODE_KEYS.iter().filter(|name| setting.node.is_none() && name.contains('_'));
    candidates(setting, format)
        .chain(of_nodes.map(|name| ((*name).to_owned(), format.node_key(0, name))))
        .chain(of_redis.map(|(name, ours)| (name.to_owned(), ours.to_owned())))
        .filter_map(|(name, key)| Some((key, distance(&name)?)))
        .min_by_key(|(_, distance)| *distance)
}

/// Removes letter case and separators.
fn plain(name: &str) -> String {
    name.to_lowercase().replace(['_', '-', '.'], "")
}

fn list_keys(setting: &RawSetting, format: Format) -> String {
    let node_keys = match format {
        Format::Toml if setting.node.is_some() => {
            return format!("a node has {}", NODE_KEYS.join(", "));
        }
        Format::Toml => "[[node]]".to_owned(),
        Format::Lines => {
            let keys: Vec<_> = NODE_KEYS.iter().map(|name| format.node_key(0, name)).collect();
            format!("{} (and so on for node1, …)", keys.join(", "))
        }
    };
    format!("the keys are {node_keys}, {}", keys::names().join(", "))
}
