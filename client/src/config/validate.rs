//! Turns the settings of a file into a [`ConfigFile`], and checks what involves several keys.
//!
//! Reads the certificates, but resolves no names.

use std::collections::BTreeMap;
use std::path::Path;

use siphasher::sip::SipHasher13;
use squall_rpc::tls::Tls;

use super::keys::{self, Key, TLS_KEYS};
use super::nodes::RawNodes;
use super::raw::{Format, Malformed, RawSetting};
use super::{ClusterConfig, ConfigFile, ServerSettings, Settings};

/// Election timeouts last at least this many heartbeat intervals.
const HEARTBEATS_PER_TIMEOUT_MIN: u64 = 3;

/// The settings that the file has, by node and current name.
#[derive(Default)]
struct Given<'a>(BTreeMap<(Option<usize>, &'a str), &'a RawSetting>);

impl<'a> Given<'a> {
    fn insert(&mut self, name: &'a str, setting: &'a RawSetting) -> Result<(), Malformed> {
        let Some(first) = self.0.insert((setting.node, name), setting) else { return Ok(()) };
        Err(setting.malformed(format!("set twice, first on line {}; remove one", first.line)))
    }

    fn of_cluster(&self, name: &'a str) -> Option<&'a RawSetting> {
        self.0.get(&(None, name)).copied()
    }
}

/// The paths of certificates are relative to `folder`.
pub(super) fn validate(
    raw: &[RawSetting],
    format: Format,
    folder: &Path,
) -> Result<ConfigFile, Malformed> {
    let mut given = Given::default();
    let mut raw_nodes = RawNodes::new(format);
    let mut settings = Settings::defaults();
    let mut server = ServerSettings::default();
    for setting in raw {
        let name = keys::current_name(&setting.name);
        given.insert(name, setting)?;
        if let Some(index) = setting.node {
            raw_nodes.insert(index, setting)?;
        } else {
            let key = Key::find(name).ok_or_else(|| keys::unknown_key(setting, format))?;
            key.apply(setting, &mut settings, &mut server)?;
        }
    }
    check_heartbeat(&settings, &given)?;
    settings.tls = load_tls(&given, folder)?;

    let mut config = ClusterConfig { nodes: Vec::new(), settings };
    for (address, node_settings) in raw_nodes.validate()? {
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
    Ok(ConfigFile { cluster: config, server })
}

fn check_heartbeat(settings: &Settings, given: &Given) -> Result<(), Malformed> {
    let Settings { heartbeat_ms, election_timeout_ms, .. } = *settings;
    let heartbeat_ms_max = election_timeout_ms / HEARTBEATS_PER_TIMEOUT_MIN;
    if heartbeat_ms <= heartbeat_ms_max {
        return Ok(());
    }
    let problem = format!(
        "heartbeat_interval_ms is {heartbeat_ms}, but may be at most a third of \
         election_timeout_ms ({election_timeout_ms}), {heartbeat_ms_max}: one lost heartbeat must \
         not cause an election"
    );
    let at_fault =
        given.of_cluster("heartbeat_interval_ms").or(given.of_cluster("election_timeout_ms"));
    Err(match at_fault {
        Some(setting) => setting.malformed(problem),
        None => Malformed::file(problem),
    })
}

/// Loads the certificates, if the file names them.
fn load_tls(given: &Given, folder: &Path) -> Result<Option<Tls>, Malformed> {
    let files = TLS_KEYS.map(|name| given.of_cluster(name));
    let Some(first) = files.into_iter().flatten().next() else { return Ok(None) };
    let [Some(certificate), Some(key), Some(authority)] = files else {
        let keys = TLS_KEYS.join(", ");
        return Err(first.malformed(format!("encryption needs all three of {keys}")));
    };
    let path = |file: &RawSetting| folder.join(&file.value);
    let tls = Tls::load(&path(certificate), &path(key), &path(authority)).map_err(|error| {
        let at_fault = [key, authority].into_iter().find(|file| path(file) == error.path());
        at_fault.unwrap_or(certificate).malformed(error.to_string())
    })?;
    Ok(Some(tls))
}

/// Derives a cluster id from the nodes' addresses, so that all nodes compute the same.
fn derived_cluster_id(config: &ClusterConfig) -> u128 {
    let addresses: Vec<String> =
        config.nodes.iter().map(|node| config.address(node).rpc_endpoint().to_string()).collect();
    let text = addresses.join(",");
    let half = |key| u128::from(SipHasher13::new_with_keys(key, 0).hash(text.as_bytes()));
    half(0) << 64 | half(1)
}
