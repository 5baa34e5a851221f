//! Lists the effective settings of a file and all its problems, for `kvserver check-config`.

use std::path::Path;

use serde::Serialize;

use super::keys::{self, Key, NODE_KEYS};
use super::problem::{PEM_START, Problem};
use super::raw::{Format, RawSetting, SECRET_KEYS};
use super::validate::{Validated, validate};
use super::{ConfigError, ConfigFile, Unit, read_file};

const HIDDEN: &str = "(hidden)";

/// The value that a key has, or has by default.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Effective {
    /// The current name, as the file's form spells it.
    pub key: String,
    /// A size or time has a unit, and a secret is hidden.
    pub value: String,
    /// The value of a numeric key, in the unit of its name.
    pub number: Option<u64>,
    /// `None` for a default.
    pub line: Option<usize>,
}

/// All that can be said about a file without a node.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ConfigReport {
    /// With errors it lacks the settings and nodes at fault, so no node may start with it.
    pub file: ConfigFile,
    /// Omits those with an error.
    pub settings: Vec<Effective>,
    /// In the order of their lines.
    pub errors: Vec<Problem>,
    /// Values that may not be the intended ones.
    pub warnings: Vec<Problem>,
}

impl ConfigReport {
    /// Reads and validates a file.
    ///
    /// # Errors
    /// [`ConfigError::Read`].
    ///
    /// # Blocking
    /// On the disk and the resolver.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        let validated = validate(path, &read_file(path)?);
        let mut settings = cluster_settings(&validated);
        settings.extend(node_settings(&validated, Format::of(path)));
        let Validated { mut file, mut problems, .. } = validated;
        problems.errors.sort_by_key(Problem::position);
        settings.retain(|setting| !setting.line.is_some_and(|line| problems.has_error_on(line)));
        file.cluster = file.cluster.resolved();
        Ok(Self { file, settings, errors: problems.errors, warnings: problems.warnings })
    }

    /// Returns the setting of `key`, if the file has a valid one.
    pub fn given(&self, key: &str) -> Option<&Effective> {
        self.settings.iter().find(|setting| setting.key == key && setting.line.is_some())
    }
}

fn cluster_settings(Validated { file, given, .. }: &Validated) -> Vec<Effective> {
    let ConfigFile { mut cluster, mut server } = file.clone();
    let effective = |name: &str| {
        let setting = given.of_cluster(name);
        let mut line = setting.map(|setting| setting.line);
        let mut number = None;
        let value = match (Key::find(name), setting) {
            (Some(Key::Number(key)), _) => {
                let amount = *(key.field)(&mut cluster.settings, &mut server);
                number = Some(amount);
                Unit::of_key(name).format(amount)
            }
            _ if name == "cluster_id" => format!("{}…", cluster.settings.cluster_id_short()),
            _ if SECRET_KEYS.contains(&name) => {
                let source = setting.or_else(|| given.of_cluster(&format!("{name}_file")));
                line = source.map(|source| source.line);
                source.map_or(keys::text_default(name), |_| HIDDEN).to_owned()
            }
            (_, Some(setting)) if setting.value.contains(PEM_START) => HIDDEN.to_owned(),
            (_, Some(setting)) => setting.value.clone(),
            (_, None) => keys::text_default(name).to_owned(),
        };
        Effective { key: name.to_owned(), value, number, line }
    };
    keys::names().into_iter().map(effective).collect()
}

fn node_settings(Validated { file, given, .. }: &Validated, format: Format) -> Vec<Effective> {
    let mut all = Vec::new();
    for node in &file.cluster.nodes {
        let index = node.id as usize - 1;
        for &name in NODE_KEYS {
            let key = format.node_key(index, name);
            if let Some(of_cluster) = keys::overridden(name) {
                // Without its own value, the node has the one that is listed for the cluster.
                let Some(RawSetting { value, line, .. }) = given.of_node(index, name) else {
                    continue;
                };
                let Ok(amount) = keys::parse_number(of_cluster, value) else { continue };
                let value = Unit::of_key(name).format(amount);
                all.push(Effective { key, value, number: Some(amount), line: Some(*line) });
                continue;
            }
            let (value, line) = match (given.of_node(index, name), name) {
                (Some(RawSetting { value, line, .. }), _) => (value.clone(), Some(*line)),
                (None, "redis_port") => (node.redis_port.to_string(), None),
                (None, "admin_port") => (node.admin_port.to_string(), None),
                // Without these, a node announces what it has.
                (None, _) if name.starts_with("announce_") => continue,
                (None, _) => ("none".to_owned(), None),
            };
            let number = value.parse().ok();
            all.push(Effective { key, value, number, line });
        }
    }
    all
}
