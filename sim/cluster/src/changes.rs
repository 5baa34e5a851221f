//! Checks that the change feed pages from all nodes form one consistent list.

use crate::lock;
use std::collections::BTreeMap;
use std::sync::Mutex;

/// The pages that all watchers have received.
#[derive(Debug, Default)]
pub struct Changes(Mutex<Received>);

#[derive(Debug, Default)]
struct Received {
    /// The first change reported for each revision.
    known: BTreeMap<u64, String>,
    /// Each page's `after`, `seen` and revisions.
    pages: Vec<(u64, u64, Vec<u64>)>,
    violations: Vec<String>,
}

impl Changes {
    /// Records a page that claims to hold all changes in `after + 1..=seen`.
    pub fn page(&self, node: usize, after: u64, seen: u64, changes: Vec<(u64, String)>) {
        let received = &mut *lock(&self.0);
        let revisions: Vec<u64> = changes.iter().map(|(revision, _)| *revision).collect();
        let in_order = revisions.windows(2).all(|pair| pair[0] < pair[1]);
        let inside = revisions.iter().all(|revision| (after + 1..=seen).contains(revision));
        if !in_order || !inside || seen < after {
            let text = format!("node {node} sent {revisions:?} for ({after}, {seen}]");
            received.violations.push(text);
        }
        for (revision, what) in changes {
            let first = received.known.entry(revision).or_insert_with(|| what.clone());
            if *first != what {
                let text = format!("node {node} sent revision {revision} as {what}, not {first}");
                received.violations.push(text);
            }
        }
        received.pages.push((after, seen, revisions));
    }

    /// Returns the first change whose description contains `text`.
    pub fn find(&self, text: &str) -> Option<String> {
        lock(&self.0).known.values().find(|what| what.contains(text)).cloned()
    }

    /// Returns all contradictions, including pages that omit a change from another page.
    pub fn violations(&self) -> Vec<String> {
        let received = lock(&self.0);
        let mut violations = received.violations.clone();
        for (after, seen, revisions) in
            received.pages.iter().filter(|(after, seen, _)| after < seen)
        {
            let missing = received
                .known
                .range(after + 1..=*seen)
                .find(|(revision, _)| !revisions.contains(revision));
            if let Some((revision, what)) = missing {
                violations
                    .push(format!("page ({after}, {seen}] lacks revision {revision}: {what}"));
            }
        }
        violations
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Page<'a> = (u64, u64, &'a [(u64, &'a str)]);

    fn received(pages: &[Page<'_>]) -> usize {
        let changes = Changes::default();
        for (after, seen, page) in pages {
            let page =
                page.iter().map(|(revision, what)| (*revision, (*what).to_owned())).collect();
            changes.page(1, *after, *seen, page);
        }
        changes.violations().len()
    }

    #[test]
    fn lost_repeated_and_reordered_changes_are_detected() {
        let whole: Page<'_> = (0, 4, &[(1, "a"), (2, "b"), (4, "c")]);
        assert_eq!(
            received(&[whole, (0, 0, &[]), (0, 2, &[(1, "a"), (2, "b")]), (2, 4, &[(4, "c")])]),
            0
        );
        assert_eq!(received(&[whole, (0, 3, &[(1, "a")])]), 1, "lost");
        assert_eq!(received(&[whole, (2, 4, &[(2, "b"), (4, "c")])]), 1, "repeated");
        assert_eq!(received(&[(0, 2, &[(2, "b"), (1, "a")])]), 1, "out of order");
        assert_eq!(received(&[whole, (3, 4, &[(4, "d")])]), 1, "something else");
        assert_eq!(received(&[(4, 2, &[])]), 1, "back");
    }
}
