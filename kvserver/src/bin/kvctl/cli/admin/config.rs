//! `kvctl config`: shows and changes the settings that the log holds.

use std::process::ExitCode;

use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::{Args, Subcommand};
use serde_json::{Value, json};
use squall_api::features::SETTINGS;
use squall_api::partitions::{Operation, Overview, Setting, SettingView, StepKind};
use squall_api::sites::SwitchRequest;
use squall_client::config::{ConfigFile, parse_setting};
use squall_client::execute::needs_upgrade;

use super::partitions::replicas_warning;
use super::placement::{name_nodes, print_plan};
use super::site;
use crate::cli::Cluster;
use crate::cli::output::{Column, OutputFormat, Progress, Table, or_dash, say};

/// A smaller size without a unit is surely a slip.
const BARE_BYTES_MIN: u64 = 1 << 20;
/// A limit this many times below a partition's size is, too.
const SPLIT_FACTOR_MAX: u64 = 16;

const ROWS: Table<4> = Table([
    Column::left("setting", 22),
    Column::left("node", 5),
    Column::left("value", 14),
    Column::last("from"),
]);

pub const HELP: &str = "\
These settings are in the cluster's log. A change applies at once, without a restart, and overrides
the configuration files until `kvctl config unset`.

  replicas                 the replicas of each partition
  lost_after_ms            how long a node may be down before its replicas are made again
  partition_bytes_max      the size at which a partition splits; 0 for never
  move_bytes_per_second    the rate at which a node sends copies; takes --node
  hot_bytes_max            the memory for values, beyond which they stay on disk; takes --node
  site                     a node's site; without --node, that of all members that have none
  standby_site             the site whose nodes do not vote; a change is `kvctl site switch`

Examples:
  kvctl config get
  kvctl config set lost_after_ms 2min
  kvctl config set hot_bytes_max 0.5GB --node 2
  kvctl config set partition_bytes_max 2gb --dry-run

Redis's settings, such as maxmemory, take `kvctl exec CONFIG SET`. A node reads all others from its
file when it starts.";

#[derive(Subcommand)]
pub enum Config {
    /// Show the values that are in effect, and where each comes from.
    Get {
        /// Show only this setting.
        name: Option<String>,
        /// Show only what applies to this node.
        #[arg(long, value_name = "ID")]
        node: Option<u64>,
    },
    /// Change a setting while the cluster serves.
    #[command(after_help = HELP)]
    Set {
        /// The setting, as in a configuration file.
        name: String,
        /// The value, with a unit as in a file: 90s, 0.5GB, 64MB/s.
        value: String,
        /// Accept a size that splits partitions many times over.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        reach: Reach,
    },
    /// Let the configuration files decide a setting again.
    Unset {
        /// The setting, as in a configuration file.
        name: String,
        #[command(flatten)]
        reach: Reach,
    },
}

#[derive(Args)]
pub struct Reach {
    /// Change it only for this node.
    #[arg(long, value_name = "ID")]
    node: Option<u64>,
    /// Show what the balancer would do, but change nothing.
    #[arg(long)]
    dry_run: bool,
}

#[derive(Clone, Copy, PartialEq)]
enum Name {
    Number(Setting),
    Site,
    StandbySite,
}

impl Name {
    fn parse(text: &str, file: &ConfigFile) -> Result<Self> {
        let text = text.trim().to_lowercase().replace('-', "_");
        let numbers = Setting::ALL.map(Self::Number).into_iter();
        let all = Vec::from_iter(numbers.chain([Self::Site, Self::StandbySite]));
        let is_named =
            |name: &&Self| [name.text(), name.text().trim_end_matches("_ms")].contains(&&*text);
        all.iter().find(is_named).copied().ok_or_else(|| match &*text {
            "rack" | "weight" => anyhow!("`kvctl node set ID --{text}` changes that"),
            _ if file.number(&text).is_some() => {
                anyhow!("each node reads {text} from its file when it starts")
            }
            _ => anyhow!(
                "the log has no setting {text}, but only {}. Redis's settings take `kvctl exec \
                 CONFIG`",
                Vec::from_iter(all.iter().map(|name| name.text())).join(", ")
            ),
        })
    }

    fn text(self) -> &'static str {
        match self {
            Self::Number(setting) => setting.name(),
            Self::Site => "site",
            Self::StandbySite => "standby_site",
        }
    }
}

struct Row {
    name: Name,
    node: Option<u64>,
    value: Value,
    source: &'static str,
}

impl Config {
    pub fn run(self, cluster: &Cluster, file: &ConfigFile) -> Result<ExitCode> {
        let overview = cluster.admin().overview()?;
        ensure!(!overview.settings.is_empty(), needs_upgrade(SETTINGS));
        match self {
            Config::Get { name, node } => {
                let name = name.map(|name| Name::parse(&name, file)).transpose()?;
                if let Some(id) = node {
                    overview.node(id).with_context(|| format!("node {id} is not a member"))?;
                }
                print(cluster.format, &overview, name, node);
            }
            Config::Set { name, value, force, reach } => {
                let name = Name::parse(&name, file)?;
                let operation = match name {
                    Name::Number(setting) => {
                        let value = parse_number(setting, &value)?;
                        if setting == Setting::PartitionBytesMax && !force && !reach.dry_run {
                            check_splits(&overview, value)?;
                        }
                        Operation::Set { setting, node: reach.node, value: Some(value) }
                    }
                    Name::Site => set_site(&overview, reach.node, Some(value))?,
                    Name::StandbySite => return set_standby(cluster, &overview, &value, &reach),
                };
                change(cluster, name, operation, &reach)?;
            }
            Config::Unset { name, reach } => {
                let name = Name::parse(&name, file)?;
                let operation = match name {
                    Name::Number(setting) => {
                        Operation::Set { setting, node: reach.node, value: None }
                    }
                    Name::Site => set_site(&overview, reach.node, None)?,
                    Name::StandbySite => bail!("`kvctl node remove` removes the standby nodes"),
                };
                change(cluster, name, operation, &reach)?;
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

fn parse_number(setting: Setting, text: &str) -> Result<u64> {
    let name = setting.name();
    let value = parse_setting(name, text.trim()).map_err(|problem| anyhow!("{name}: {problem}"))?;
    let is_bare_size = name.contains("bytes") && text.trim().parse::<u64>().is_ok();
    ensure!(
        !is_bare_size || !(1..BARE_BYTES_MIN).contains(&value),
        "{name}: {value} without a unit would be bytes; write one, such as {value}gb or {value}b"
    );
    Ok(value)
}

fn check_splits(overview: &Overview, bytes_max: u64) -> Result<()> {
    let largest = overview.partitions.iter().map(|view| view.bytes).max().unwrap_or(0);
    ensure!(
        bytes_max == 0 || largest / SPLIT_FACTOR_MAX <= bytes_max,
        "a partition has {} times that size, and partitions never merge, so nothing was changed; \
         check the unit, or add --force",
        largest / bytes_max
    );
    Ok(())
}

fn set_site(overview: &Overview, node: Option<u64>, site: Option<String>) -> Result<Operation> {
    let is_meant = |view: &&squall_api::partitions::NodeView| match node {
        Some(id) => view.id == id,
        None => site.is_none() || view.site.is_none() || view.site == site,
    };
    let nodes = Vec::from_iter(overview.nodes.iter().filter(is_meant).map(|view| view.id));
    ensure!(!nodes.is_empty(), "name a member with --node; `kvctl site status` lists them");
    Ok(Operation::SetSite { nodes, site })
}

fn set_standby(
    cluster: &Cluster,
    overview: &Overview,
    site: &str,
    reach: &Reach,
) -> Result<ExitCode> {
    ensure!(reach.node.is_none(), "standby_site concerns the whole cluster, so it takes no --node");
    let there = overview.nodes.iter().filter(|node| node.site.as_deref() == Some(site));
    let there = Vec::from_iter(there.map(|node| node.id));
    ensure!(!there.is_empty(), "no member is at site {site}; see `kvctl site add --help`");
    let standby = standby_site(overview).context("the cluster has no other site to switch to")?;
    if standby != site && reach.dry_run {
        let text = format!("Site {standby} would take the votes from {}.", name_nodes(&there));
        let json = json!({ "dry_run": true, "active_site": standby });
        Progress::new(cluster.format).report(json, format_args!("{text} Nothing was changed."));
        return Ok(ExitCode::SUCCESS);
    }
    if standby != site {
        site::switch(cluster, &SwitchRequest { site: standby.into(), is_forced: false })?;
    }
    print(cluster.format, &cluster.admin().overview()?, Some(Name::StandbySite), None);
    Ok(ExitCode::SUCCESS)
}

fn standby_site(overview: &Overview) -> Option<&str> {
    overview.nodes.iter().filter(|node| node.is_standby).find_map(|node| node.site.as_deref())
}

fn change(cluster: &Cluster, name: Name, operation: Operation, reach: &Reach) -> Result<()> {
    let mut admin = cluster.admin();
    let after = admin.preview(operation.clone())?;
    if !reach.dry_run {
        admin.operate(operation.clone())?;
    }
    print(cluster.format, &after, Some(name), reach.node);
    let line = Progress::new(cluster.format);
    if let Operation::Set { setting: Setting::Replicas, value: Some(replicas), .. } = operation
        && let Some(warning) = replicas_warning(replicas)
    {
        line.warn(format_args!("{warning}"));
    }
    if after.steps.iter().any(|step| step.kind == StepKind::Split) {
        line.warn(format_args!("this splits partitions, which cannot be undone"));
    }
    if reach.dry_run && cluster.format == OutputFormat::Text {
        print_plan(&after);
        say!("Nothing was changed.");
    } else if !reach.dry_run && !after.steps.is_empty() {
        line.warn(format_args!("`kvctl wait` shows the progress of the balancer's steps"));
    }
    Ok(())
}

fn rows(overview: &Overview) -> Vec<Row> {
    let of_number = |&SettingView { setting, node, value, is_chosen }| Row {
        name: Name::Number(setting),
        node,
        value: value.into(),
        source: match node {
            _ if is_chosen => "kvctl config set",
            _ if setting == Setting::Replicas && overview.version > 0 => "the log",
            Some(_) => "its file",
            None => "most files",
        },
    };
    let of_members = |name, node, value| Row { name, node, value, source: "the members" };
    let sites = overview.nodes.iter().map(|it| of_members(Name::Site, Some(it.id), json!(it.site)));
    let standby = of_members(Name::StandbySite, None, json!(standby_site(overview)));
    overview.settings.iter().map(of_number).chain(sites).chain([standby]).collect()
}

fn print(format: OutputFormat, overview: &Overview, name: Option<Name>, node: Option<u64>) {
    let mut rows = rows(overview);
    rows.retain(|row| {
        name.is_none_or(|name| name == row.name) && row.node.zip(node).is_none_or(|(a, b)| a == b)
    });
    if format == OutputFormat::Json {
        let describe = |row: &Row| {
            let Row { name, node, value, source } = row;
            json!({ "setting": name.text(), "node": node, "value": value, "from": source })
        };
        return say!("{:#}", json!({ "settings": Vec::from_iter(rows.iter().map(describe)) }));
    }
    say!("{}", ROWS.header());
    for Row { name, node, value, source } in &rows {
        let value = match (name, value.as_u64()) {
            (Name::Number(setting), Some(number)) => with_unit(*setting, number),
            _ => or_dash(value.as_str()),
        };
        let node = node.map_or("all".into(), |id| id.to_string());
        say!("{}", ROWS.row([&name.text(), &node, &value, source]));
    }
}

/// Formats a value with the largest unit that divides it.
fn with_unit(setting: Setting, value: u64) -> String {
    let units: &[(u64, &str)] = match setting {
        Setting::Replicas => &[],
        Setting::LostAfterMs => &[(3_600_000, "h"), (60_000, "min"), (1000, "s"), (1, "ms")],
        _ => &[(1 << 30, "gb"), (1 << 20, "mb"), (1 << 10, "kb"), (1, "b")],
    };
    let unit = units.iter().find(|(size, _)| value > 0 && value.is_multiple_of(*size));
    unit.map_or(value.to_string(), |(size, name)| format!("{}{name}", value / size))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_is_shown_as_it_can_be_set() {
        for (setting, text) in [
            (Setting::LostAfterMs, "10min"),
            (Setting::LostAfterMs, "1500ms"),
            (Setting::HotBytesMax, "0"),
            (Setting::HotBytesMax, "214748364b"),
            (Setting::PartitionBytesMax, "8gb"),
        ] {
            assert_eq!(with_unit(setting, parse_number(setting, text).unwrap()), text);
        }
        assert!(parse_number(Setting::PartitionBytesMax, "8").is_err());
    }
}
