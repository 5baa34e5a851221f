//! The settings of the audit log. Its two sizes are rows of `settings.rs`.

use std::path::PathBuf;

use super::ServerSettings;
use super::given::Given;
use super::problem::Problem;

/// The keys that have no effect without `audit_dir`.
const DEPENDENT_KEYS: [&str; 3] = ["audit_users", "audit_keys", "audit_values"];

/// Where nodes write their audit logs, and which commands these have.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct AuditSettings {
    /// `None` turns the log off.
    pub dir: Option<PathBuf>,
    /// Glob patterns of the users whose commands are logged.
    pub users: Vec<String>,
    /// Glob patterns of the keys whose commands are logged.
    pub keys: Vec<String>,
    /// Whether the line of a command on keys has all its arguments.
    pub has_values: bool,
}

pub(super) fn parse_patterns(value: &str) -> Result<Vec<String>, String> {
    let patterns = Vec::from_iter(value.split_whitespace().map(str::to_owned));
    if patterns.is_empty() {
        return Err("empty; remove the line, or write `*` for all".into());
    }
    // Such a pattern would silently match nothing. A comma that is meant can be written `[,]`.
    if value.replace("[,]", "").contains(',') {
        return Err("separate patterns by spaces; write `[,]` for a comma within one".into());
    }
    Ok(patterns)
}

pub(super) fn set_values(server: &mut ServerSettings, value: &str) -> Result<(), String> {
    server.audit.has_values = match value {
        "yes" => true,
        "no" => false,
        _ => return Err(format!("`{value}` is neither `yes` nor `no`")),
    };
    Ok(())
}

/// Finds the keys from which an operator would conclude that a log is written, although none is.
pub(super) fn lacking_dir(given: &Given) -> impl Iterator<Item = Problem> {
    let settings = DEPENDENT_KEYS.into_iter().filter_map(|key| given.of_cluster(key));
    settings
        .filter(|_| given.of_cluster("audit_dir").is_none())
        .map(|setting| setting.problem("needs audit_dir, which turns the audit log on; set it too"))
}
