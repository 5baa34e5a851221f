//! Minimizes the faults of a failing run.

use crate::plan::Step;

/// Removes as many steps as possible while `fails` holds, calling it at most `runs_max` times. A
/// run is deterministic, so it stays the same up to the first removed step.
pub fn shrink(
    steps: &[Step],
    runs_max: usize,
    mut fails: impl FnMut(&[Step]) -> bool,
) -> Vec<Step> {
    let mut kept = steps.to_vec();
    let mut piece = kept.len().div_ceil(2);
    let mut runs = 0;
    while piece > 0 {
        let mut start = 0;
        while start < kept.len() && runs < runs_max {
            let mut fewer = kept.clone();
            fewer.drain(start..(start + piece).min(kept.len()));
            runs += 1;
            if fails(&fewer) {
                kept = fewer;
            } else {
                start += piece;
            }
        }
        piece = if piece == 1 { 0 } else { piece.div_ceil(2) };
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::{Profile, draw};
    use squall_sim::Random;
    use std::time::Duration;

    #[test]
    fn only_the_needed_steps_remain() {
        let steps = draw(Profile::Swarm, 3, Duration::from_secs(600), &mut Random::new(1, "steps"));
        assert!(steps.len() > 30);
        let needed = [steps[3], steps[20]];
        let fails = |fewer: &[Step]| needed.iter().all(|step| fewer.contains(step));
        assert_eq!(shrink(&steps, 1000, fails), needed);
        assert!(shrink(&steps, 3, fails).len() > 2);
    }
}
