//! The findings about the standby site, and about how the voters are spread over sites.
//! `sites.toml` has the wording.

use std::collections::BTreeMap;

use serde::Deserialize;
use squall_api::status::{MemberStatus, NodeStatus, PeerRole};

use crate::finding::{Texts, Values, Wording, rough_period};
use crate::{Finding, Kind, Language, Severity};

/// `monitoring/alerts.yml` has the same limit.
const LAG_MS_MAX: u64 = 10_000;

/// The tables of `sites.toml`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Topic {
    OnlyStandby,
    Behind,
    NoCopy,
    CutOff,
    Spread,
}

/// Returns the lag of a standby node: the higher of the leader's figure and its own, because
/// either may lack the other's messages. `None` if either knows no bound.
pub fn standby_lag_ms<'a>(
    statuses: impl IntoIterator<Item = &'a NodeStatus>,
    id: u64,
) -> Option<u64> {
    let views = Vec::from_iter(statuses.into_iter().filter_map(|status| status.member(id)));
    let is_bounded = views.iter().all(|view| !view.is_lag_unbounded);
    views.iter().filter_map(|view| view.lag_ms).max().filter(|_| is_bounded)
}

pub(crate) fn examine(statuses: &BTreeMap<u64, NodeStatus>, language: Language) -> Vec<Finding> {
    let wording = Wording::parse(include_str!("sites.toml"), language);
    let mut findings = Vec::new();
    let mut add = |topic, kind, node_id, values: Values| {
        let Texts { problem, remedy } = wording.texts(&topic, values);
        let is_critical = topic == Topic::OnlyStandby;
        let severity = if is_critical { Severity::Critical } else { Severity::Warning };
        findings.push(Finding { kind, severity, node_id, at_ms: None, problem, remedy });
    };

    let leaders = statuses.values().filter(|status| status.is_leader());
    let Some(leader) = leaders.max_by_key(|status| status.raft.as_ref().map(|raft| raft.term))
    else {
        if statuses.values().all(NodeStatus::is_standby)
            && let Some(site) = statuses.values().find_map(|status| status.site.as_ref())
        {
            add(Topic::OnlyStandby, Kind::Standby, None, &[("site", site)]);
        }
        return findings;
    };
    for member in leader.members().iter().filter(|member| member.standby) {
        let id = member.node_id;
        let lag_ms = standby_lag_ms(statuses.values(), id).unwrap_or(0);
        let topic = match statuses.get(&id) {
            Some(_) if member.is_lag_unbounded => Topic::NoCopy,
            // `replicas.rs` reports a node that refuses the others.
            Some(own) if own.leader().is_none() && own.refused_nodes.is_empty() => Topic::CutOff,
            _ if lag_ms > LAG_MS_MAX => Topic::Behind,
            _ => continue,
        };
        let site = member.site.as_deref().unwrap_or("?");
        let values: Values = &[("node", &id), ("site", &site), ("lag", &rough_period(lag_ms))];
        add(topic, Kind::Standby, Some(id), values);
    }
    if let Some(Share { site, voters, all_voters }) = indispensable_site(leader.members()) {
        let values: Values = &[("site", &site), ("voters", &voters), ("all", &all_voters)];
        add(Topic::Spread, Kind::Sites, None, values);
    }
    findings
}

struct Share<'a> {
    site: &'a str,
    voters: usize,
    all_voters: usize,
}

/// Returns a site whose loss leaves no majority, though other sites have voters too.
fn indispensable_site(members: &[MemberStatus]) -> Option<Share<'_>> {
    let mut voters_by_site = BTreeMap::<&str, usize>::new();
    for member in members {
        match member.role() {
            PeerRole::Voter => *voters_by_site.entry(member.site.as_deref()?).or_default() += 1,
            PeerRole::Learner => {}
            // The voters are changing, as in a switch of sites.
            PeerRole::Incoming | PeerRole::Outgoing | PeerRole::Unknown => return None,
        }
    }
    let all_voters: usize = voters_by_site.values().sum();
    let (site, voters) = voters_by_site.into_iter().max_by_key(|(_, voters)| *voters)?;
    (voters < all_voters && 2 * voters >= all_voters).then_some(Share { site, voters, all_voters })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Returns the English problems. The first page is node 1's.
    fn problems(pages: &[Value]) -> Vec<String> {
        let statuses = pages.iter().map(|page| NodeStatus::deserialize(page).unwrap());
        let statuses = BTreeMap::from_iter((1..).zip(statuses));
        let found = examine(&statuses, Language::English);
        assert_eq!(examine(&statuses, Language::Chinese).len(), found.len());
        found.into_iter().map(|finding| finding.problem).collect()
    }

    fn leader(members: Vec<Value>) -> Value {
        json!({ "role": "leader", "term": 1, "leader": 1, "members": members })
    }

    #[test]
    fn site_with_half_of_the_voters_is_found_unless_it_has_all() {
        // A letter is a voter at that site, and a dash one without a site.
        let cases = [
            ("aaa", 0),
            ("aab", 1),
            ("aabb", 1),
            ("abc", 0),
            ("aabbc", 0),
            ("aaabc", 1),
            ("aab-", 0),
        ];
        for (sites, expected) in cases {
            let voter =
                |site| json!({ "peer_role": "voter", "site": (site != '-').then_some(site) });
            let mut members = Vec::from_iter(sites.chars().map(voter));
            members.push(json!({ "peer_role": "learner", "site": "z" }));
            assert_eq!(problems(&[leader(members.clone())]).len(), expected, "{sites}");
            members.push(json!({ "peer_role": "incoming", "site": "b" }));
            assert!(problems(&[leader(members)]).is_empty());
        }
    }

    #[test]
    fn standby_that_responds_alone_is_named() {
        let members = [json!({ "node_id": 1, "standby": true })];
        let page = |id| json!({ "node_id": id, "site": "west", "term": 1, "members": members });
        assert!(problems(&[page(1)])[0].contains("standby site west"));
        assert!(problems(&[page(1), page(2)]).is_empty());
    }

    #[test]
    fn standby_is_found_only_if_it_is_behind_or_cut_off() {
        let members = |lag_ms: u64| {
            vec![json!({ "node_id": 2, "standby": true, "site": "west", "lag_ms": lag_ms })]
        };
        let own = |leader: Option<u64>, lag_ms| {
            let members = members(lag_ms);
            json!({ "term": 1, "leader": leader, "members": members })
        };
        assert!(problems(&[leader(members(900)), own(Some(1), 900)]).is_empty());
        let unbounded = json!({ "node_id": 2, "standby": true, "is_lag_unbounded": true });
        for (pages, expected) in [
            (vec![leader(members(11_000))], "is 11 s behind"),
            (vec![leader(vec![unbounded]), own(Some(1), 0)], "no complete copy"),
            (vec![leader(members(0)), own(Some(1), 600_000)], "is 10 min behind"),
            (vec![leader(members(0)), own(None, 3000)], "no contact with the leader"),
        ] {
            let found = problems(&pages);
            assert!(found.len() == 1 && found[0].contains(expected), "{found:?}");
        }
    }
}
