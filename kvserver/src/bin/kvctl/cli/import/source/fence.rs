//! Stops the source's writes for a switch-over, and undoes that if the switch-over fails.
//!
//! A pause comes first: clients do not notice it if the switch-over fails, and it ends if kvctl
//! dies. Then settings make the source refuse writes. The result does not depend on the pause,
//! because the last offset is read after [`Fence::close`].

use std::time::Duration;

use anyhow::{Context, Result};

use super::{Control, Endpoint};

/// Every version knows the settings by these old names.
const LAG_SETTING: &str = "min-slaves-max-lag";
const REPLICAS_SETTING: &str = "min-slaves-to-write";
/// Makes a primary refuse writes, since it never has that many replicas. A lag of 0 would turn
/// the check off.
const SETTINGS: [(&str, &str); 2] = [(LAG_SETTING, "10"), (REPLICAS_SETTING, "1000000")];
/// Does the same in a Squall cluster, on all nodes at once and beyond a restart.
const SQUALL_SETTING: (&str, &str) = ("read-only", "yes");
/// Ten years, for a source that forbids `CONFIG`.
const ENDLESS_PAUSE_MS: &str = "315360000000";
const UNPAUSE: &str = "CLIENT UNPAUSE";

#[derive(Default)]
pub struct Fence {
    /// The commands that make the source accept writes again, in the order of the changes.
    undo: Vec<String>,
    /// Whether the source has accepted the last [`Fence::pause`].
    is_paused: bool,
    /// Whether the source has accepted the settings in the last [`Fence::close`].
    has_settings: bool,
}

fn pause_command(duration_ms: &str) -> [&str; 4] {
    ["CLIENT", "PAUSE", duration_ms, "WRITE"]
}

impl Fence {
    /// Returns whether the source allows one of the two ways to stop its writes.
    pub fn is_possible(control: &mut Control) -> Result<bool> {
        if control.accepts(&pause_command("0"))? {
            return Ok(true);
        }
        // A service may show its settings, and forbid changes.
        let Some(value) = control.setting(LAG_SETTING)? else { return Ok(false) };
        control.accepts(&["CONFIG", "SET", LAG_SETTING, &value])
    }

    /// Returns the command that would let a source accept writes, if a switch-over has stopped
    /// them.
    pub fn undo_if_closed(control: &mut Control) -> Result<Option<String>> {
        for ((name, closed), open) in [(SQUALL_SETTING, "no"), (SETTINGS[1], "0")] {
            if control.setting(name)?.is_some_and(|value| value == closed) {
                return Ok(Some(format!("CONFIG SET {name} {open}")));
            }
        }
        Ok(None)
    }

    /// Delays the source's writes for up to `duration`, if the source can do that.
    pub fn pause(&mut self, control: &mut Control, duration: Duration) -> Result<()> {
        let duration_ms = duration.as_millis().to_string();
        self.is_paused = self.change(control, &pause_command(&duration_ms), UNPAUSE.into())?;
        Ok(())
    }

    /// Stops the source's writes for good.
    pub fn close(&mut self, control: &mut Control) -> Result<()> {
        self.has_settings = self.apply_settings(control)?;
        if !self.has_settings {
            let pause = pause_command(ENDLESS_PAUSE_MS);
            control.call(&pause).context("cannot stop the source's writes")?;
        } else if !self.is_paused {
            // Older servers let a transaction pass that was queued before the settings.
            control.call(&["CLIENT", "KILL", "TYPE", "normal"])?;
        }
        Ok(())
    }

    /// Lets the delayed writes fail, unless only the pause stops them.
    pub fn end_pause(&mut self, control: &mut Control) -> Result<()> {
        if self.has_settings && self.is_paused && control.accepts(&["CLIENT", "UNPAUSE"])? {
            self.undo.retain(|command| command != UNPAUSE);
        }
        Ok(())
    }

    /// Undoes all changes, each on a new connection: the old one may be the cause of the failure.
    pub fn reopen(&mut self, endpoint: &Endpoint) -> Result<()> {
        while let Some(command) = self.undo.last() {
            let words: Vec<&str> = command.split(' ').collect();
            Control::connect(endpoint).and_then(|mut control| control.call(&words)).with_context(
                || format!("the source may refuse writes until `{}`", self.undo.join("; ")),
            )?;
            self.undo.pop();
        }
        Ok(())
    }

    pub fn undo_commands(&self) -> &[String] {
        &self.undo
    }

    /// Says until when a closed fence holds.
    pub fn describe(&self) -> String {
        let is_lasting = self.undo.iter().any(|command| command.contains(SQUALL_SETTING.0));
        let restart = (!is_lasting).then(|| "restarts".to_owned());
        let undo = (!self.undo.is_empty()).then(|| format!("receives `{}`", self.undo.join("; ")));
        let ends = Vec::from_iter(restart.into_iter().chain(undo)).join(" or ");
        format!("the source accepts no writes until it {ends}")
    }

    /// Returns whether the source now refuses writes.
    fn apply_settings(&mut self, control: &mut Control) -> Result<bool> {
        let is_squall = control.setting(SQUALL_SETTING.0)?.is_some();
        let settings: &[_] = if is_squall { &[SQUALL_SETTING] } else { &SETTINGS };
        for &(name, value) in settings {
            let Some(old) = control.setting(name)? else { return Ok(false) };
            let undo = format!("CONFIG SET {name} {old}");
            if old != value && !self.change(control, &["CONFIG", "SET", name, value], undo)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns whether the source accepts the command. Keeps `undo` also if the reply is lost.
    fn change(&mut self, control: &mut Control, command: &[&str], undo: String) -> Result<bool> {
        self.undo.push(undo);
        let is_accepted = control.accepts(command)?;
        if !is_accepted {
            self.undo.pop();
        }
        Ok(is_accepted)
    }
}
