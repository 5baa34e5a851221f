//! Finds the settings with which a node starts, but which an operator is likely to regret.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use squall_health::certificates::{Certificate, days, wall_ms};
use squall_kvserver::config::{ClusterConfig, ConfigFile, ConfigReport, NodeConfig, Problem};
use squall_kvserver::features::LEVEL;
use squall_kvserver::node::data_dir;
use squall_rpc::tls::Tls;

/// A smaller limit on the store probably lacks its unit.
const MEMORY_BYTES_MIN: u64 = 1 << 20;
/// With less memory for values, a node takes a snapshot after every few writes.
const HOT_BYTES_MIN: u64 = 16 << 20;
/// Bits of a file's mode.
const OTHERS_READ: u32 = 0o004;
const OTHERS_SEARCH: u32 = 0o001;

/// Returns the report's warnings and further ones. `id` is the node of this host, if it is known.
/// Without `data`, the nodes' directories are sought beside the file.
pub fn find(
    report: &ConfigReport,
    path: &Path,
    data: Option<&Path>,
    id: Option<u64>,
) -> Vec<Problem> {
    let mut search = Search { report, warnings: report.warnings.clone() };
    // An error may have removed a node or the password.
    if report.errors.is_empty() {
        search.check_voters(&report.file);
        search.check_nodes(&report.file.cluster);
        search.check_exposure(&report.file);
    }
    search.check_values(&report.file);
    search.check_tiers(&report.file);
    search.check_partitions(&report.file, data.or(path.parent()).unwrap_or(Path::new("")));
    search.check_secrets(path);
    search.warnings.extend(super::sockets::warnings(&report.file, id));
    if let Some(tls) = &report.file.cluster.settings.tls {
        search.check_validity(tls);
        search.check_names(tls, &report.file, id);
    }
    search.warnings.sort_by_key(Problem::position);
    search.warnings
}

struct Search<'a> {
    report: &'a ConfigReport,
    warnings: Vec<Problem>,
}

impl Search<'_> {
    fn warn(&mut self, message: impl Into<String>) {
        self.warnings.push(Problem::of_file(message));
    }

    fn warn_of(&mut self, key: &str, message: impl Into<String>) {
        let mut warning = Problem::of_file(message);
        warning.key = Some(key.to_owned());
        warning.line = self.report.given(key).and_then(|setting| setting.line);
        self.warnings.push(warning);
    }

    fn check_voters(&mut self, file: &ConfigFile) {
        if file.cluster.omits_nodes() {
            // It creates no cluster, so its nodes are not the voters.
            return;
        }
        if file.sites().len() == 2 && file.server.standby_site.is_none() {
            self.warn(
                "with voters at two sites, the loss of one can stop the cluster; use three sites, \
                 or set standby_site",
            );
        }
        let count = file.without_standby().nodes.len();
        if count.is_multiple_of(2) {
            self.warn(format!(
                "{count} nodes survive no more failures than {}; use an odd number",
                count - 1
            ));
        }
    }

    fn check_nodes(&mut self, config: &ClusterConfig) {
        let (unresolved, resolved): (Vec<_>, Vec<_>) =
            config.nodes.iter().partition(|node| node.ip.is_unspecified());
        for node in unresolved {
            let host = config.address(node).host();
            self.warn(format!("{host}, the name of node {}, has no address here", node.id));
        }
        if let Some(local) = resolved.iter().find(|node| is_loopback(node))
            && let Some(remote) = resolved.iter().find(|node| !is_loopback(node))
        {
            self.warn(format!(
                "node {} has the loopback address {}, which node {} cannot reach from another host",
                local.id, local.ip, remote.id
            ));
        }
    }

    fn check_exposure(&mut self, ConfigFile { cluster, server, .. }: &ConfigFile) {
        let mut bound = cluster.nodes.iter().map(|node| cluster.bind_ip(node));
        if let Some(ip) = bound.find(|ip| !ip.to_canonical().is_loopback())
            && cluster.settings.password.is_none()
            && !server.transition.changes_password()
        {
            self.warn(format!(
                "a node listens on {ip} without a password: the Redis port refuses other hosts, \
                 but the RPC port gives them full access; set password_file"
            ));
        }
        if cluster.settings.tls.as_ref().is_some_and(|tls| tls.user_auth().name.is_some())
            && cluster.settings.password.is_none()
        {
            let message = "a client whose certificate names no user acts as `default`, which has \
                no password; set password_file";
            self.warn_of("tls_auth_clients_user", message);
        }
    }

    fn check_values(&mut self, ConfigFile { cluster, server, .. }: &ConfigFile) {
        let settings = &cluster.settings;
        for key in &server.transition.keys {
            let message = "nodes also accept former or missing credentials; complete the change, \
                whose last step removes the key";
            self.warn_of(key, message);
        }
        if let bytes @ 1..MEMORY_BYTES_MIN = settings.memory_bytes_max {
            let message = format!("the limit is only {bytes} bytes; add a unit, as in {bytes}mb");
            self.warn_of("memory_bytes_max", message);
        }
        if settings.trace_one_in > 0 && settings.otlp_endpoint.is_none() {
            self.warn_of("trace_one_in", "has no effect without otlp_endpoint");
        }
        if settings.feature_level_max < LEVEL.into() {
            let message = "newer features stay off; remove the key when no rollback is needed";
            self.warn_of("feature_level_max", message);
        }
    }

    fn check_tiers(&mut self, ConfigFile { cluster, .. }: &ConfigFile) {
        let store_bytes_max = cluster.settings.memory_bytes_max;
        // The limit of the cluster, and those of the nodes in either form of the file.
        let is_limit = |key: &str| key.replace('_', "").ends_with("hotbytesmax");
        for setting in self.report.settings.iter().filter(|setting| is_limit(&setting.key)) {
            let message = match setting.number {
                Some(bytes @ 1..HOT_BYTES_MIN) => format!(
                    "with only {bytes} bytes, a node rewrites its data after every few writes; \
                     set 16mb or more"
                ),
                Some(bytes) if (1..=bytes).contains(&store_bytes_max) => {
                    "is not below memory_bytes_max, which limits hot and cold values together; \
                     raise or remove that to store more than fits in memory"
                        .to_owned()
                }
                _ => continue,
            };
            self.warn_of(&setting.key, message);
        }
    }

    fn check_partitions(&mut self, ConfigFile { cluster, server, .. }: &ConfigFile, data: &Path) {
        let count = server.partitions;
        if count <= 1 {
            return;
        }
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let is_unsplit = |node: &NodeConfig| is_unsplit(&data_dir(data, node.id));
        let message = if cluster.nodes.iter().any(is_unsplit) {
            format!(
                "has no effect on a cluster that has had a write; run `kvctl database split 0 \
                 --into {count}`"
            )
        } else if count > cores as u64 {
            format!(
                "more partitions than cores make writes slower, and cannot be merged; this host \
                 has {cores}"
            )
        } else {
            return;
        };
        self.warn_of("partitions", message);
    }

    fn check_secrets(&mut self, path: &Path) {
        let folder = path.parent().unwrap_or(Path::new(""));
        let report = self.report;
        for (key, file_key) in [
            ("password", "password_file"),
            ("second_password", "second_password_file"),
            ("tls_key", "tls_key"),
        ] {
            let (key, file) = match (report.given(file_key), report.given(key)) {
                (Some(setting), _) => (file_key, folder.join(&setting.value)),
                (None, Some(_)) => (key, path.to_owned()),
                (None, None) => continue,
            };
            if all_users_can_read(&file) {
                let file = file.display();
                self.warn_of(key, format!("all users can read {file}; run `chmod o-r {file}`"));
            }
        }
    }

    fn check_validity(&mut self, tls: &Tls) {
        let mut has_expired = false;
        for certificate in Certificate::both(Some(tls)).iter().flatten() {
            let Some(left) = certificate.expires_soon(wall_ms()) else { continue };
            has_expired |= left.is_zero();
            let when = if left.is_zero() {
                "has expired".to_owned()
            } else {
                format!("expires in {} days", days(left))
            };
            self.warn_of(&certificate.key, format!("the certificate {when}; renew it"));
        }
        if let (Err(error), false) = (tls.verify(), has_expired) {
            self.warn_of("tls_certificate", format!("peers will refuse this node: {error}"));
        }
    }

    fn check_names(&mut self, tls: &Tls, file: &ConfigFile, id: Option<u64>) {
        let ConfigFile { cluster, server, .. } = file;
        let host = |node: &NodeConfig| cluster.address(node).host();
        let is_own = |node: &&NodeConfig| match id {
            Some(id) => node.id == id,
            None => is_loopback(node) || tls.is_for(&host(node)),
        };
        let own: Vec<_> = cluster.nodes.iter().filter(is_own).collect();
        if own.is_empty() && id.is_none() && self.report.errors.is_empty() {
            let message = "the certificate is for no node of the file; put the node's name or \
                address into its subjectAltName";
            self.warn_of("tls_certificate", message);
        }
        for node in own {
            let announced = server.nodes.get(&node.id).and_then(|node| node.announce_ip.clone());
            for name in announced.into_iter().chain([host(node)]).filter(|name| !tls.is_for(name)) {
                let message = format!(
                    "the certificate is not for {name}, at which node {} is reached; add that to \
                     its subjectAltName",
                    node.id
                );
                self.warn_of("tls_certificate", message);
            }
        }
    }
}

/// Whether a node's directory has a log, but no partition.
fn is_unsplit(dir: &Path) -> bool {
    let is_partition =
        |entry: std::fs::DirEntry| entry.file_name().as_encoded_bytes().starts_with(b"group-");
    dir.join("wal").is_dir() && dir.read_dir().is_ok_and(|all| !all.flatten().any(is_partition))
}

fn is_loopback(node: &NodeConfig) -> bool {
    node.ip.to_canonical().is_loopback()
}

/// A directory above the file may protect it, as that of the Debian package does.
fn all_users_can_read(file: &Path) -> bool {
    let has = |path: &Path, bit: u32| {
        path.metadata().is_ok_and(|metadata| metadata.permissions().mode() & bit != 0)
    };
    file.canonicalize().is_ok_and(|file| {
        has(&file, OTHERS_READ) && file.ancestors().skip(1).all(|dir| has(dir, OTHERS_SEARCH))
    })
}
