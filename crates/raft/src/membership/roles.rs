//! Chooses which members vote, so that the cluster survives the loss of a site if any choice does.
//!
//! The other members are stand-bys: they replicate and serve clients, and take over a seat when a voter is gone. The rules
//! and their reasons are in `docs/decisions/0016-roles.md`.

use std::collections::BTreeSet;

use dqlited_store::MemberId;

use crate::membership::sites::Site;

/// Members among which the voters are chosen. The number of choices grows with it: 16 members have 4368 choices of five.
const CONSIDERED_MAX: usize = 16;

/// A member as the leader sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Candidate {
    pub id: MemberId,
    pub site: Site,
    /// It answers, or has only been silent for a moment, and is not about to stop.
    pub is_present: bool,
    /// It answers now and has all entries, so it can get a vote.
    pub is_ready: bool,
}

/// What a set of voters is worth. The larger value is better; earlier fields decide first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Worth {
    /// No site has a majority of the votes. A layout that is safe once all members are back is never given up for one that
    /// is better only until then: a whole site could fail in between.
    is_spread: bool,
    /// Sites whose loss leaves a quorum now.
    expendable_sites: usize,
    present: usize,
    /// Voters that stay. Every change costs round trips.
    kept: usize,
}

/// The sites whose loss would leave these voters without a quorum. Both arguments say which members count as working.
pub fn critical_sites(voters: &[(Site, bool)], sites: &BTreeSet<Site>) -> BTreeSet<Site> {
    let is_critical = |site: &&Site| {
        let left = voters.iter().filter(|(of, is_present)| *is_present && of != *site).count();
        left <= voters.len() / 2
    };
    sites.iter().filter(is_critical).cloned().collect()
}

/// The members that should vote instead of `voters`. `None` if no choice is better.
///
/// There are at most `voters_max` of them, and an odd number, or two if there are no more members. The leader stays among
/// them: it transfers its leadership before it stops.
pub(crate) fn choose_voters(
    members: &[Candidate],
    voters: &BTreeSet<MemberId>,
    leader: MemberId,
    voters_max: usize,
) -> Option<BTreeSet<MemberId>> {
    let considered = considered(members, voters);
    let sites = members.iter().filter(|member| member.is_present).map(|member| member.site.clone()).collect();
    let mut best: Option<(Worth, Vec<&Candidate>)> = None;
    for size in sizes(considered.len(), voters_max) {
        each_choice(&considered, size, &mut Vec::new(), &mut |choice| {
            if !choice.iter().any(|member| member.id == leader) {
                return;
            }
            let worth = worth(choice, voters, &sites);
            if best.as_ref().is_none_or(|(known, _)| worth > *known) {
                best = Some((worth, choice.to_vec()));
            }
        });
    }
    let chosen: BTreeSet<MemberId> = best?.1.into_iter().map(|member| member.id).collect();
    (chosen != *voters).then_some(chosen)
}

/// How many of `count` members may vote. With a single voter of several, a write would be acknowledged from one disk.
fn sizes(count: usize, voters_max: usize) -> Vec<usize> {
    match count {
        0..=2 => vec![count],
        _ => (3..=count.min(voters_max)).filter(|size| size % 2 == 1).collect(),
    }
}

/// The present voters, and those members that can get a vote: first one of each site, then a second one, and so on.
fn considered<'c>(members: &'c [Candidate], voters: &BTreeSet<MemberId>) -> Vec<&'c Candidate> {
    let place = |member: &Candidate| {
        let before = members.iter().filter(|other| other.site == member.site && other.id < member.id);
        (!voters.contains(&member.id), before.filter(|other| other.is_ready).count(), member.id)
    };
    let eligible = members.iter().filter(|member| voters.contains(&member.id) || member.is_ready);
    let mut considered: Vec<&Candidate> = eligible.collect();
    considered.sort_by_key(|member| place(member));
    considered.truncate(CONSIDERED_MAX);
    considered
}

fn each_choice<'c>(
    members: &[&'c Candidate],
    size: usize,
    chosen: &mut Vec<&'c Candidate>,
    visit: &mut impl FnMut(&[&'c Candidate]),
) {
    if chosen.len() == size {
        return visit(chosen);
    }
    for (at, member) in members.iter().enumerate() {
        chosen.push(member);
        each_choice(&members[at + 1..], size, chosen, visit);
        chosen.pop();
    }
}

fn worth(choice: &[&Candidate], voters: &BTreeSet<MemberId>, sites: &BTreeSet<Site>) -> Worth {
    let seats: Vec<(Site, bool)> =
        choice.iter().map(|member| (member.site.clone(), member.is_present)).collect();
    let of_site = |site: &Site| seats.iter().filter(|(of, _)| of == site).count();
    Worth {
        is_spread: seats.iter().all(|(site, _)| of_site(site) <= (seats.len() - 1) / 2),
        expendable_sites: sites.len() - critical_sites(&seats, sites).len(),
        present: choice.iter().filter(|member| member.is_present).count(),
        kept: choice.iter().filter(|member| voters.contains(&member.id)).count(),
    }
}

#[cfg(test)]
mod tests;
