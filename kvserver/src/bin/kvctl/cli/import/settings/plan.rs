//! What an import of settings does, and its report.

use serde_json::json;

use super::directives::Directive;
use crate::cli::Command;
use crate::cli::output::Progress;

/// Whether an import changes the cluster.
#[derive(Clone, Copy, PartialEq)]
pub enum Effect {
    Apply,
    DryRun,
}

/// What becomes of a directive. One directive may have several.
#[derive(Clone, Copy, PartialEq)]
pub enum Outcome {
    Cluster,
    Nodes,
    File,
    Open,
    Needless,
}

impl Outcome {
    const ALL: [Self; 5] = [Self::Cluster, Self::Nodes, Self::File, Self::Open, Self::Needless];

    fn name(self) -> &'static str {
        match self {
            Self::Cluster => "cluster",
            Self::Nodes => "nodes",
            Self::File => "file",
            Self::Open => "open",
            Self::Needless => "needless",
        }
    }

    fn heading(self, effect: Effect) -> &'static str {
        match (self, effect) {
            (Self::Cluster, Effect::Apply) => "Stored in the cluster",
            (Self::Cluster, Effect::DryRun) => "Would be stored in the cluster",
            (Self::Nodes, Effect::Apply) => "Set at the nodes, until they restart",
            (Self::Nodes, Effect::DryRun) => "Would be set at the nodes, until they restart",
            (Self::File, _) => "For the configuration file",
            (Self::Open, _) => "Left to you",
            (Self::Needless, _) => "Does not apply",
        }
    }
}

struct Item {
    place: String,
    key: String,
    outcome: Outcome,
    /// The value, the line for the file, or the reason.
    text: String,
}

#[derive(Default)]
pub struct Plan {
    /// They become one log entry.
    pub commands: Vec<Command>,
    /// The values for `CONFIG SET` at each node.
    pub node_settings: Vec<(Directive, String)>,
    items: Vec<Item>,
}

impl Plan {
    pub fn add(&mut self, directive: &Directive, outcome: Outcome, text: impl Into<String>) {
        let Directive { place, key, .. } = directive;
        let text = text.into().replace(char::is_control, "\u{fffd}");
        self.items.push(Item { place: place.clone(), key: key.clone(), outcome, text });
    }

    pub fn remove(&mut self, directive: &Directive, outcome: Outcome) {
        self.items.retain(|item| item.place != directive.place || item.outcome != outcome);
    }

    pub fn report(&self, progress: &Progress, effect: Effect) {
        for outcome in Outcome::ALL {
            let mut items = Vec::from_iter(self.items.iter().filter(|i| i.outcome == outcome));
            if outcome == Outcome::Needless {
                items.sort_by_key(|item| &item.text);
            }
            let mut heading = format!("{}:\n", outcome.heading(effect));
            let mut reason = "";
            for Item { place, key, text, .. } in items {
                let line = match outcome {
                    Outcome::Cluster | Outcome::Nodes => format!("  {key} {text} ({place})"),
                    Outcome::File => format!("  {text}"),
                    Outcome::Open => format!("  {key} ({place}): {text}"),
                    Outcome::Needless if reason == text => format!("    {key}"),
                    Outcome::Needless => format!("  {text}:\n    {key}"),
                };
                reason = text;
                let outcome = outcome.name();
                progress.report(
                    json!({
                        "event": "setting", "outcome": outcome, "key": key, "text": text,
                        "place": place,
                    }),
                    format_args!("{}{line}", std::mem::take(&mut heading)),
                );
            }
        }
        let count = |outcome| self.items.iter().filter(|item| item.outcome == outcome).count();
        let applied = count(Outcome::Cluster) + count(Outcome::Nodes);
        let (file, open) = (count(Outcome::File), count(Outcome::Open));
        let (needless, is_dry) = (count(Outcome::Needless), effect == Effect::DryRun);
        let verb = if is_dry { "nothing was written; it would apply" } else { "applied" };
        progress.report(
            json!({
                "event": "done", "dry_run": is_dry, "applied": applied, "file": file, "open": open,
                "needless": needless,
            }),
            format_args!(
                "{verb}: {applied}, for the file: {file}, left to you: {open}, not applicable: \
                 {needless}"
            ),
        );
    }
}
