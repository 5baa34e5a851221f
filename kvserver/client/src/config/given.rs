//! The settings that a file has, for the checks that involve several keys.

use std::collections::BTreeMap;

use super::problem::Problem;
use super::raw::RawSetting;

/// By node and current name.
#[derive(Default)]
pub(super) struct Given(BTreeMap<(Option<usize>, String), RawSetting>);

impl Given {
    pub fn insert(&mut self, name: &str, setting: &RawSetting) -> Result<(), Problem> {
        let first = self.0.entry((setting.node, name.into())).or_insert_with(|| setting.clone());
        if first == setting {
            return Ok(());
        }
        Err(setting.problem(format!("set twice, first on line {}; remove one", first.line)))
    }

    pub fn of_cluster(&self, name: &str) -> Option<&RawSetting> {
        self.0.get(&(None, name.into()))
    }

    /// `name` is one of `NODE_KEYS`.
    pub fn of_node(&self, index: usize, name: &str) -> Option<&RawSetting> {
        self.0.get(&(Some(index), name.into()))
    }
}
