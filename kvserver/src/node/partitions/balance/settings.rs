//! The settings in a `ClusterView`: which value is in effect, and an operator's change of one.

use squall_api::partitions::OperationResponse::Refused;
use squall_api::partitions::{PARTITION_BYTES_MIN, Setting, SettingView, value_of_files};
use squall_api::sites::standbys_among;
use squall_client::config::{ServerSettings, parse_setting};
use squall_raft::core::types::NodeId;

use super::cluster_view::ClusterView;
use super::refusal::{Checked, check_name, ensure};

impl ClusterView {
    /// Returns the value of a setting of the whole cluster.
    pub fn setting(&self, setting: Setting) -> u64 {
        let chosen = self.layout.chosen.get(&setting).copied();
        chosen.or_else(|| self.value_of_files(setting)).unwrap_or_else(|| default_of(setting))
    }

    fn value_of_files(&self, setting: Setting) -> Option<u64> {
        let stated_by = |id: NodeId| self.reports.get(&id)?.settings.get(setting.name()).copied();
        let is_silent = |id: &NodeId| stated_by(*id).is_none() && !self.record(*id).is_lost;
        let stored = self.layout.of_files.get(&setting).copied();
        let silent = self.members.ids().filter(is_silent).count();
        value_of_files(stored, &Vec::from_iter(self.members.ids().filter_map(stated_by)), silent)
    }

    /// Records the files' values, for the times when those nodes are down or gone.
    pub fn record_files(&mut self) {
        for setting in [Setting::LostAfterMs, Setting::PartitionBytesMax] {
            let value = self.value_of_files(setting);
            self.layout.of_files.extend(value.map(|value| (setting, value)));
        }
    }

    /// Returns the size from which partitions are split, if they are.
    pub fn partition_bytes_max(&self) -> Option<u64> {
        Some(self.setting(Setting::PartitionBytesMax)).filter(|max| *max >= PARTITION_BYTES_MIN)
    }

    /// Lists the settings of the whole cluster, and then those of each node that is known.
    pub fn setting_views(&self) -> Vec<SettingView> {
        let (own, common): (Vec<_>, Vec<_>) =
            Setting::ALL.into_iter().partition(|it| it.is_per_node());
        let of_cluster = |setting| SettingView {
            setting,
            node: None,
            value: match self.layout.replicas.into_iter().max() {
                Some(replicas @ 1..) if setting == Setting::Replicas => replicas.into(),
                _ => self.setting(setting),
            },
            is_chosen: self.layout.chosen.contains_key(&setting),
        };
        let of_node = |setting: Setting, id| {
            let chosen = self.layout.chosen_for(id, setting);
            let value =
                chosen.or_else(|| self.reports.get(&id)?.settings.get(setting.name()).copied())?;
            Some(SettingView { setting, node: Some(id), value, is_chosen: chosen.is_some() })
        };
        let of_nodes = |setting| self.members.ids().filter_map(move |id| of_node(setting, id));
        common.into_iter().map(of_cluster).chain(own.into_iter().flat_map(of_nodes)).collect()
    }

    pub fn set(&mut self, setting: Setting, node: Option<NodeId>, value: Option<u64>) -> Checked {
        let name = setting.name();
        ensure(node.is_none() || setting.is_per_node(), || {
            format!("{name} concerns the whole cluster, so it takes no --node")
        })?;
        if let Some(value) = value {
            parse_setting(name, &value.to_string()).map_err(Refused)?;
            let is_slip = (1..PARTITION_BYTES_MIN).contains(&value);
            let is_size = matches!(setting, Setting::PartitionBytesMax | Setting::HotBytesMax);
            ensure(!(is_size && is_slip), || {
                format!("{value} bytes are too few for {name}; add a unit, as in 8gb")
            })?;
        }
        let chosen = match node {
            Some(id) => &mut self.record_mut(id)?.chosen,
            None => {
                for record in self.layout.nodes.values_mut() {
                    record.chosen.remove(&setting);
                }
                &mut self.layout.chosen
            }
        };
        let was_chosen = chosen.remove(&setting).is_some();
        chosen.extend(value.map(|value| (setting, value)));
        if setting == Setting::Replicas && (was_chosen || value.is_some()) {
            let replicas = self.setting(setting) as u8;
            self.layout.replicas.fill(replicas);
        }
        Ok(())
    }

    /// Refuses a change that would take the standby from other nodes: the balancer would make them
    /// voters, and all writes would wait for their site.
    pub fn set_site(&mut self, nodes: &[NodeId], site: Option<&str>) -> Checked {
        site.map(check_name).transpose()?;
        let others = self.layout.nodes.iter().filter(|(id, _)| !nodes.contains(id));
        let mut names = others.filter_map(|(_, record)| record.site.as_deref());
        let is_alike =
            |other: &&str| site.is_some_and(|it| it != *other && it.eq_ignore_ascii_case(other));
        if let Some(other) = names.find(is_alike) {
            return Err(Refused(format!("the other nodes write that site as `{other}`")));
        }
        for id in nodes {
            let of_file = self.reports.get(id).and_then(|report| report.site.clone());
            let record = self.record_mut(*id)?;
            (record.site, record.is_site_chosen) =
                (site.map(str::to_owned).or(of_file), site.is_some());
        }
        let voters = self.members.ids().filter(|id| self.members.is_voter(*id));
        let site_of = |id| self.layout.nodes.get(&id)?.site.as_deref();
        let standbys = standbys_among(self.members.ids(), voters, site_of);
        let has_site = |id: &&NodeId| site_of(**id).is_some() && !nodes.contains(id);
        if let Some(id) = self.standbys.difference(&standbys).find(has_site) {
            return Err(Refused(format!(
                "node {id} would no longer be a standby node, because the voters would be at its \
                 site or at several; `kvctl site switch` swaps the sites"
            )));
        }
        self.standbys = standbys;
        Ok(())
    }
}

fn default_of(setting: Setting) -> u64 {
    let defaults = ServerSettings::default();
    match setting {
        Setting::Replicas => defaults.replicas,
        Setting::LostAfterMs => defaults.lost_after_ms,
        Setting::PartitionBytesMax => defaults.partition_bytes_max,
        Setting::MoveBytesPerSecond => defaults.move_bytes_per_second,
        Setting::HotBytesMax => defaults.hot_bytes_max,
    }
}
