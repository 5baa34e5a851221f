//! Turns the settings of a file into a [`ConfigFile`], and checks what involves several keys.
//!
//! Reads the files of credentials, but resolves no names. It continues after an error, so that one
//! run finds all.

use std::collections::BTreeMap;
use std::path::Path;

use siphasher::sip::SipHasher13;
use squall_api::features::PARTITIONS;
use squall_api::partitions::PARTITION_BYTES_MIN;

use super::given::Given;
use super::keys::{self, Key};
use super::nodes::RawNodes;
use super::problem::{Problem, Problems};
use super::raw::{Flaw, Format, RawSetting};
use super::suggest::unknown_key;
use super::{ClusterConfig, ConfigFile, ServerSettings, Settings, audit, credentials, sites};

/// Election timeouts last at least this many heartbeat intervals.
const HEARTBEATS_PER_TIMEOUT_MIN: u64 = 3;
const PLAUSIBLE_PARTITION_BYTES_MIN: u64 = 1 << 20;

pub(super) struct Validated {
    /// With errors it lacks the settings and nodes at fault.
    pub file: ConfigFile,
    pub given: Given,
    pub problems: Problems,
}

/// Validates `bytes` as the content of `path`.
pub(super) fn validate(path: &Path, bytes: &[u8]) -> Validated {
    let format = Format::of(path);
    let mut problems = Problems::default();
    let raw = format.parse(bytes, &mut problems);
    let has_lost_lines = !problems.errors.is_empty();

    let mut given = Given::default();
    let mut raw_nodes = RawNodes::new(format);
    let mut settings = Settings::defaults();
    let mut server = ServerSettings::default();
    for setting in &raw {
        problems.warnings.extend(setting.warning.map(|doubt| setting.problem(doubt)));
        let mut apply = || {
            let name = keys::current_name(&setting.name);
            if let Some(index) = setting.node {
                let name = raw_nodes.insert(index, setting)?;
                return given.insert(name, setting).and_then(|()| check_syntax(setting));
            }
            let key = Key::find(name).ok_or_else(|| unknown_key(setting, format))?;
            given.insert(name, setting)?;
            check_syntax(setting)?;
            key.apply(setting, &mut settings, &mut server)
        };
        problems.keep(apply());
    }
    check_heartbeat(&settings, &given, &mut problems);
    let folder = path.parent().unwrap_or(Path::new(""));
    server.transition =
        credentials::Reader { given: &given, folder, problems: &mut problems }.read(&mut settings);

    audit::lacking_dir(&given).for_each(|problem| problems.add(problem));
    for path in
        [&mut server.backup_key_file, &mut server.backup_credentials_file, &mut server.audit.dir]
    {
        *path = path.take().map(|path| folder.join(path));
    }

    let mut config = ClusterConfig { nodes: Vec::new(), settings };
    for (address, mut node_settings) in raw_nodes.validate(&mut problems) {
        node_settings.unix_socket = node_settings.unix_socket.map(|path| folder.join(path));
        server.nodes.insert(address.node.id, node_settings);
        if let Some(name) = address.name {
            config.settings.host_names.insert(address.node.id, name);
        }
        config.nodes.push(address.node);
    }
    if given.of_cluster("cluster_id").is_none() {
        config.settings.cluster_id = derived_cluster_id(&config);
        config.settings.cluster_id_is_derived = true;
    }
    let file = ConfigFile { cluster: config, server };
    // An error may have removed a node.
    if problems.errors.is_empty()
        && let Some(setting) = given.of_cluster("standby_site")
    {
        problems.keep(sites::check_standby(&file, format).map_err(|why| setting.problem(why)));
    }
    if file.server.partitions > 1
        && file.cluster.settings.feature_level_max < PARTITIONS.into()
        && let Some(setting) = given.of_cluster("partitions")
    {
        problems.add(setting.problem(format!(
            "partitions need feature level {PARTITIONS}; remove feature_level_max"
        )));
    }
    problems.warnings.extend(doubt_partition_size(&file.server, &given));
    problems.warnings.extend(doubt_places(&file.server, &given));
    if has_lost_lines && problems.errors.len() > 1 {
        // What seems to be missing may be on a line that cannot be read.
        let first = problems.errors[0].clone();
        problems.errors.retain(|error| error.line.is_some() || *error == first);
    }
    Validated { file, given, problems }
}

/// Partitions never merge, so a missing unit must not go unnoticed.
fn doubt_partition_size(server: &ServerSettings, given: &Given) -> Option<Problem> {
    let setting = given.of_cluster("partition_bytes_max")?;
    let effect = match server.partition_bytes_max {
        1..PARTITION_BYTES_MIN => "the cluster ignores it, and splits nothing",
        PARTITION_BYTES_MIN..PLAUSIBLE_PARTITION_BYTES_MIN => "splits cannot be undone",
        _ => return None,
    };
    let bytes = server.partition_bytes_max;
    Some(setting.problem(format!("only {bytes} bytes, and {effect}; add a unit, as in 8gb")))
}

/// Finds racks or sites whose names differ only in case. They count as different ones.
fn doubt_places(server: &ServerSettings, given: &Given) -> Vec<Problem> {
    let mut doubts = Vec::new();
    for kind in ["rack", "site"] {
        let mut spellings = BTreeMap::new();
        for setting in server.nodes.keys().filter_map(|id| given.of_node(*id as usize - 1, kind)) {
            let (name, folded) = (&setting.value, setting.value.to_lowercase());
            let first = *spellings.entry(folded).or_insert(name);
            if first != name {
                doubts.push(setting.problem(format!(
                    "`{name}` and `{first}` differ only in case, but count as two {kind}s; spell \
                     them alike"
                )));
            }
        }
    }
    doubts
}

fn check_syntax(setting: &RawSetting) -> Result<(), Problem> {
    match setting.flaw {
        None => Ok(()),
        Some(Flaw::Value(problem)) => Err(setting.problem(problem)),
        Some(Flaw::NoEquals) => {
            Err(setting.problem(format!("expected `key=value`; write `{}=…`", setting.key)))
        }
    }
}

fn check_heartbeat(settings: &Settings, given: &Given, problems: &mut Problems) {
    let Settings { heartbeat_ms, election_timeout_ms, .. } = *settings;
    let heartbeat_ms_max = election_timeout_ms / HEARTBEATS_PER_TIMEOUT_MIN;
    let keys = ["heartbeat_interval_ms", "election_timeout_ms"];
    let given: Vec<_> = keys.into_iter().filter_map(|key| given.of_cluster(key)).collect();
    if let Some(at_fault) = given.first()
        && heartbeat_ms > heartbeat_ms_max
        && !given.iter().any(|setting| problems.has_error_on(setting.line))
    {
        problems.add(at_fault.problem(format!(
            "heartbeat_interval_ms is {heartbeat_ms}, but may be at most a third of \
             election_timeout_ms ({election_timeout_ms}), {heartbeat_ms_max}: one lost heartbeat \
             must not cause an election"
        )));
    }
}

/// Derives a cluster id from the nodes' addresses, so that all nodes compute the same.
fn derived_cluster_id(config: &ClusterConfig) -> u128 {
    let addresses: Vec<String> =
        config.nodes.iter().map(|node| config.address(node).rpc_endpoint().to_string()).collect();
    let text = addresses.join(",");
    let half = |key| u128::from(SipHasher13::new_with_keys(key, 0).hash(text.as_bytes()));
    half(0) << 64 | half(1)
}
