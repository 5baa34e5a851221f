//! Plans the directives that concern no user. [`Equivalent`] says what each corresponds to.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use squall_client::config::{ClusterConfig, ConfigError, Equivalent, Unit};

use super::directives::{Directive, last, path_of};
use super::plan::{Outcome, Plan};
use super::users;
use crate::cli::ScratchStore;
use crate::cli::import::DEFAULT_DATABASE;

/// The keys of the nodes' file that `CONFIG SET` changes too, so that they need no restart.
const SETTABLE: [&str; 6] = [
    "connections_max",
    "log_level",
    "slowlog_entries_max",
    "slowlog_threshold_us",
    "tcp_keepalive",
    "timeout",
];

/// `used_bytes` is the memory that the cluster uses now.
pub fn plan(
    directives: &[Directive],
    used_bytes: u64,
    store: &mut dyn ScratchStore,
    plan: &mut Plan,
) -> Result<()> {
    let last_by_key: BTreeMap<_, _> = directives.iter().map(|d| (&d.key, &d.place)).collect();
    let is_on = |key| last(directives, key).is_some_and(|port| port.text() != "0");
    for directive in directives {
        let key = &*directive.key;
        if users::KEYS.contains(&key) || *last_by_key[&directive.key] != directive.place {
            continue;
        }
        match (key, Equivalent::of(key)) {
            ("maxmemory", _) => {
                check_memory(directive, used_bytes)?;
                store_in_cluster(directive, store, plan)?;
            }
            ("bind", _) => bind(directive, plan),
            ("port" | "tls-port", _) if !is_on(key) => {
                plan.add(directive, Outcome::Needless, "it is turned off");
            }
            ("cluster-enabled", _) if directive.text().eq_ignore_ascii_case("no") => {
                plan.add(directive, Outcome::Needless, "it is turned off");
            }
            ("databases", _) if directive.text().parse().is_ok_and(|count: u64| count > 16) => {
                plan.add(directive, Outcome::Open, "there are 16; check that clients use no more");
            }
            (_, Some(Equivalent::Key(ours))) if ours.starts_with("tls_") => {
                if is_on("tls-port") {
                    let dir = last(directives, "dir").map(Directive::value).transpose()?;
                    let dir = dir.map_or(Path::new(""), path_of);
                    let path = dir.join(path_of(directive.value()?)).display().to_string();
                    plan.add(directive, Outcome::File, format!("{ours}={}", quoted(&path)));
                } else {
                    plan.add(directive, Outcome::Needless, "no tls-port is set");
                }
            }
            (_, Some(Equivalent::Key(ours))) => write_to_file(directive, ours, plan)?,
            (_, Some(Equivalent::NodeKey(ours))) => {
                let (short, value) = (ours.replace('_', ""), directive.text());
                let line = format!("# for each node: node0{short}={value}, in TOML {ours}");
                plan.add(directive, Outcome::File, line);
            }
            (_, Some(Equivalent::ConfigSet)) => store_in_cluster(directive, store, plan)?,
            (_, Some(Equivalent::NodeSet)) => set_at_nodes(directive, directive.text(), plan),
            (_, Some(Equivalent::Instead(remedy))) => plan.add(directive, Outcome::Open, remedy),
            (_, Some(Equivalent::Needless(why))) => plan.add(directive, Outcome::Needless, why),
            _ => {
                plan.add(directive, Outcome::Open, "unknown; it is mistyped, or a module's key");
            }
        }
    }
    Ok(())
}

/// With a policy that evicts, a lower limit would delete keys at once.
fn check_memory(directive: &Directive, used_bytes: u64) -> Result<()> {
    let bytes_max = amount(directive, Unit::Bytes)?;
    ensure!(
        bytes_max == 0 || bytes_max >= used_bytes,
        "{}: maxmemory is {bytes_max} bytes, and the cluster uses {used_bytes}; raise it",
        directive.place
    );
    Ok(())
}

fn amount(directive: &Directive, unit: Unit) -> Result<u64> {
    let Directive { place, key, .. } = directive;
    let text = directive.text();
    unit.parse(&text).map_err(|error| anyhow::anyhow!("{place}: {key} {text} {error}"))
}

fn store_in_cluster(
    directive: &Directive,
    store: &mut dyn ScratchStore,
    plan: &mut Plan,
) -> Result<()> {
    let command = match &*directive.key {
        "maxmemory" => {
            command!["CONFIG", "SET", "maxmemory", amount(directive, Unit::Bytes)?.to_string()]
        }
        key => command!["CONFIG", "SET", key, directive.value()?],
    };
    // The value may be right for a release of Redis that has more choices.
    if store.execute(DEFAULT_DATABASE, &command).is_err() {
        let reason = format!("the cluster does not take the value {}", quoted(&directive.text()));
        plan.add(directive, Outcome::Open, reason);
    } else {
        plan.commands.push(command);
        let text = Some(directive.text()).filter(|text| !text.is_empty());
        plan.add(directive, Outcome::Cluster, text.unwrap_or_else(|| quoted("")));
    }
    Ok(())
}

fn set_at_nodes(directive: &Directive, value: String, plan: &mut Plan) {
    plan.add(directive, Outcome::Nodes, &value);
    plan.node_settings.push((directive.clone(), value));
}

fn write_to_file(directive: &Directive, ours: &str, plan: &mut Plan) -> Result<()> {
    directive.value()?;
    let text = directive.text();
    let number = Unit::of_key(ours).parse(&text).ok().map(|number| number.to_string());
    let line = format!("{ours}={}", number.clone().unwrap_or_else(|| quoted(&text)));
    let file = format!("{line}\nnode0ip=127.0.0.1\nnode0port=7001\n");
    match ClusterConfig::check(Path::new("cluster.conf"), file.as_bytes()) {
        Ok(_) => plan.add(directive, Outcome::File, line),
        Err(ConfigError::Invalid { problem, .. }) => {
            plan.add(directive, Outcome::Open, format!("{ours}: {problem}"));
            return Ok(());
        }
        Err(error) => return Err(error).context(directive.place.clone()),
    }
    if SETTABLE.contains(&ours) {
        set_at_nodes(directive, number.unwrap_or(text), plan);
    }
    Ok(())
}

/// All nodes read one file, so only the address that stands for all can move to it.
fn bind(directive: &Directive, plan: &mut Plan) {
    let text = directive.text();
    let mut addresses = text.split(' ').map(|address| address.trim_start_matches('-'));
    if addresses.any(|address| matches!(address, "*" | "0.0.0.0")) {
        plan.add(directive, Outcome::File, r#"listen="0.0.0.0""#);
    } else {
        plan.add(directive, Outcome::Needless, "each node listens on its address in the file");
    }
}

/// Writes a text as both forms of the nodes' file take it. JSON's strings are TOML's too.
fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}
