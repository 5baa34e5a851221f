//! The sites of a file's nodes, and the rules for its standby site.

use std::collections::BTreeSet;

use super::raw::Format;
use super::{ClusterConfig, ConfigFile};

#[doc(hidden)]
impl ConfigFile {
    pub fn site_of(&self, id: u64) -> Option<&str> {
        self.server.nodes.get(&id)?.site.as_deref()
    }

    pub fn sites(&self) -> BTreeSet<&str> {
        self.server.nodes.values().filter_map(|node| node.site.as_deref()).collect()
    }

    /// Whether the node is at `standby_site`. A switch may have made it a voter since.
    pub fn starts_as_standby(&self, id: u64) -> bool {
        self.server.standby_site.as_deref().is_some_and(|site| self.site_of(id) == Some(site))
    }

    /// Returns the cluster without the nodes at `standby_site`, so its ids may have gaps.
    pub fn without_standby(&self) -> ClusterConfig {
        let mut cluster = self.cluster.clone();
        cluster.nodes.retain(|node| !self.starts_as_standby(node.id));
        cluster
    }

    /// Returns the cluster with the nodes at `standby_site` last. Clients try them in that order.
    pub fn with_standby_last(&self) -> ClusterConfig {
        let mut cluster = self.cluster.clone();
        cluster.nodes.sort_by_key(|node| self.starts_as_standby(node.id));
        cluster
    }
}

/// Checks that every node is either at `standby_site` or at the one other site.
pub(super) fn check_standby(file: &ConfigFile, format: Format) -> Result<(), String> {
    let Some(standby) = &file.server.standby_site else { return Ok(()) };
    // The nodes that it omits may be at either site.
    if file.cluster.omits_nodes() && file.sites().len() <= 2 {
        return Ok(());
    }
    if let Some(node) = file.cluster.nodes.iter().find(|node| file.site_of(node.id).is_none()) {
        let key = format.node_key(node.id as usize - 1, "site");
        return Err(format!("with a standby, every node needs a site; set {key}"));
    }
    let sites = Vec::from_iter(file.sites());
    let names = sites.join(", ");
    if !sites.contains(&standby.as_str()) {
        return Err(format!("no node is at `{standby}`; the nodes' sites are {names}"));
    }
    if sites.len() != 2 {
        return Err(format!(
            "the nodes must be at two sites, the active one and the standby, but are at {names}"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn file(standby: &str, sites: &[&str]) -> Result<ConfigFile, String> {
        let mut text = format!("standby_site={standby}\n");
        for (index, site) in sites.iter().enumerate() {
            text += &format!("node{index}ip=10.0.0.{}\nnode{index}port=7001\n", index + 1);
            if !site.is_empty() {
                text += &format!("node{index}site={site}\n");
            }
        }
        ConfigFile::check(Path::new("a.conf"), text.as_bytes()).map_err(|error| error.to_string())
    }

    #[test]
    fn clients_try_the_standby_last() {
        let nodes = file("b", &["b", "a", "b", "a"]).unwrap().with_standby_last().nodes;
        assert_eq!(Vec::from_iter(nodes.iter().map(|node| node.id)), [2, 4, 1, 3]);
    }

    #[test]
    fn standby_needs_exactly_one_other_site() {
        let voters = file("b", &["b", "a", "a"]).unwrap().without_standby().nodes;
        assert_eq!(Vec::from_iter(voters.iter().map(|node| node.id)), [2, 3]);
        for (sites, expected) in [
            (&["a", "", "b"][..], "set node1site"),
            (&["a", "c"], "no node is at `b`"),
            (&["b", "b"], "at two sites"),
            (&["a", "b", "c"], "at two sites"),
            (&["a", "b/c"], "node1site: `b/c` is not a name"),
        ] {
            let error = file("b", sites).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
