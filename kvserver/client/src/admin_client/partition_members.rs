//! Waits until the partitions have followed a change of the root's members.

use std::time::Instant;

use squall_api::partitions::{GroupId, Survey};

use super::{AdminClient, AdminError, RETRY_PAUSE};

impl AdminClient {
    /// Has `report` receive each new state of a wait for the partitions.
    #[doc(hidden)]
    #[must_use]
    pub fn with_progress(mut self, report: fn(&str)) -> Self {
        self.report_progress = report;
        self
    }

    /// Whether the cluster has partitions, according to `leader` or else to the first other node
    /// that responds.
    #[doc(hidden)]
    pub fn is_split(&mut self, leader: Option<u64>) -> Result<bool, AdminError> {
        match leader.map(|id| self.partition_report(id)) {
            Some(Ok(report)) => Ok(!report.map.splits.is_empty()),
            _ => self.any_node_knows_split(),
        }
    }

    /// Whether the balancer manages the members, according to the root's leader or else to any
    /// member.
    pub(super) fn has_layout(&mut self) -> bool {
        self.root_report().is_some_and(|report| report.layout.exists())
    }

    /// Returns once each partition has followed the change that the root has just got.
    pub(super) fn wait_for_partitions(&mut self, leader: Option<u64>) -> Result<(), AdminError> {
        let started = Instant::now();
        let mut shown = String::new();
        loop {
            let state = match self.describe_partitions_behind(leader) {
                Ok(None) => return Ok(()),
                Ok(Some(state)) => state,
                Err(error) => error.to_string(),
            };
            if started.elapsed() >= self.timeout {
                return Err(AdminError::Uncertain(format!(
                    "the root has the change, and the partitions follow by themselves: {state}; \
                     see `kvctl doctor`"
                )));
            }
            if state != shown {
                (self.report_progress)(&state);
                shown = state;
            }
            std::thread::sleep(RETRY_PAUSE);
        }
    }

    fn describe_partitions_behind(
        &mut self,
        leader: Option<u64>,
    ) -> Result<Option<String>, AdminError> {
        if !self.is_split(leader)? {
            return Ok(None);
        }
        let reports = self.partition_reports()?;
        let survey = Survey::of(reports.values());
        let (behind, all) = (survey.behind_root().len(), survey.partitions().len());
        let mut state = format!("{} of {all} partitions have the change", all - behind);
        let voters = survey.leader(GroupId::ROOT).into_iter().flat_map(|root| &root.voters);
        for id in voters.filter(|id| !reports.contains_key(id)) {
            state += &format!(", and node {id} does not respond");
        }
        Ok((behind > 0).then_some(state))
    }
}
