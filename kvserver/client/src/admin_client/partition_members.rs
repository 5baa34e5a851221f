//! Waits until the partitions have followed a change of the root's members.

use std::time::Instant;

use squall_api::partitions::{GroupId, Survey};

use super::{AdminClient, AdminError, RETRY_PAUSE};

/// Describes what the partitions still lack.
type Obstacle = fn(&Survey) -> Option<String>;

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
        self.wait_for_survey(leader, describe_partitions_behind)
    }

    /// Returns once each partition also has as many voters as it should.
    #[cfg(feature = "tools")]
    pub(super) fn wait_for_all_voters(&mut self, leader: Option<u64>) -> Result<(), AdminError> {
        self.wait_for_survey(leader, |survey| {
            describe_partitions_behind(survey).or_else(|| describe_lack_of_voters(survey))
        })
    }

    fn wait_for_survey(
        &mut self,
        leader: Option<u64>,
        obstacle: Obstacle,
    ) -> Result<(), AdminError> {
        let started = Instant::now();
        let mut shown = String::new();
        loop {
            let state = match self.find_obstacle(leader, obstacle) {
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

    fn find_obstacle(
        &mut self,
        leader: Option<u64>,
        obstacle: Obstacle,
    ) -> Result<Option<String>, AdminError> {
        if !self.is_split(leader)? {
            return Ok(None);
        }
        Ok(obstacle(&Survey::of(self.partition_reports()?.values())))
    }
}

fn describe_partitions_behind(survey: &Survey) -> Option<String> {
    let (behind, all) = (survey.behind_root().len(), survey.partitions().len());
    let mut state = format!("{} of {all} partitions have the change", all - behind);
    for id in survey.leader(GroupId::ROOT).into_iter().flat_map(|root| &root.voters) {
        match survey.report(*id) {
            None => state += &format!(", and node {id} does not respond"),
            Some(report) if report.replicas.iter().any(|replica| replica.is_disk_full) => {
                state += &format!(", and the disk of node {id} is full");
            }
            Some(_) => {}
        }
    }
    (behind > 0).then_some(state)
}

#[cfg(feature = "tools")]
fn describe_lack_of_voters(survey: &Survey) -> Option<String> {
    let short = survey.redundancies().into_iter().find(|it| it.voters.len() < it.voters_wanted)?;
    let (name, count, wanted) = (short.name(), short.voters.len(), short.voters_wanted);
    Some(format!("{name} has {count} of its {wanted} voters"))
}
