//! The choice of voters: examples, and every course of events on the four machines of the README.

use std::collections::BTreeMap;

use super::*;

/// Two machines on premises, one in each of two cloud regions.
const SITES: [&str; 4] = ["onprem", "onprem", "cloud-1", "cloud-2"];

fn ids(ids: &[u64]) -> BTreeSet<MemberId> {
    ids.iter().copied().map(MemberId).collect()
}

fn present(id: u64, site: &str) -> Candidate {
    Candidate { id: MemberId(id), site: Site::Named(site.to_string()), is_present: true, is_ready: true }
}

fn absent(id: u64, site: &str) -> Candidate {
    Candidate { is_present: false, is_ready: false, ..present(id, site) }
}

#[track_caller]
fn assert_chosen(members: &[Candidate], voters: &[u64], expected: &[u64]) {
    let chosen = choose_voters(members, &ids(voters), MemberId(voters[0]), 3);
    assert_eq!(chosen.unwrap_or_else(|| ids(voters)), ids(expected), "{members:?}");
}

#[test]
fn a_growing_cluster_has_an_odd_number_of_voters_and_no_site_has_a_majority_if_possible() {
    let one = [present(1, "a")];
    assert_chosen(&one, &[1], &[1]);
    let two = [present(1, "a"), present(2, "b")];
    assert_chosen(&two, &[1], &[1, 2]);
    let after_a_removal = [present(1, "a"), present(3, "c")];
    assert_chosen(&after_a_removal, &[1, 2, 3], &[1, 3]);
    let crowded = [present(1, "a"), present(2, "a"), present(3, "b")];
    assert_chosen(&crowded, &[1], &[1, 2, 3]);
    let spread = [present(1, "a"), present(2, "a"), present(3, "b"), present(4, "c")];
    assert_chosen(&spread, &[1, 2, 3], &[1, 3, 4]);
    assert_chosen(&spread, &[2, 1, 3], &[2, 3, 4]);
    assert_chosen(&spread, &[1, 2, 3, 4], &[1, 3, 4]);
}

#[test]
fn a_member_that_lags_gets_no_vote_and_one_that_is_gone_is_replaced() {
    let lags = |member: Candidate| Candidate { is_ready: false, ..member };
    let joining = [present(1, "a"), present(2, "a"), present(3, "b"), lags(present(4, "c"))];
    assert_chosen(&joining, &[1, 2, 3], &[1, 2, 3]);
    let without_first = [absent(1, "a"), present(2, "a"), present(3, "b"), present(4, "c")];
    assert_chosen(&without_first, &[3, 1, 4], &[2, 3, 4]);
    // Otherwise the loss of site a would be fatal, even once member 3 is back.
    let without_cloud = [present(1, "a"), present(2, "a"), absent(3, "b"), present(4, "c")];
    assert_chosen(&without_cloud, &[1, 3, 4], &[1, 3, 4]);
    let without_premises = [absent(1, "a"), absent(2, "a"), present(3, "b"), present(4, "c")];
    assert_chosen(&without_premises, &[3, 1, 4], &[1, 3, 4]);
}

#[test]
fn members_without_a_site_count_one_by_one() {
    let alone = |id| Candidate { site: Site::new("", MemberId(id)), ..present(id, "") };
    assert_chosen(&[alone(1), alone(2), alone(3), alone(4)], &[1, 2, 3], &[1, 2, 3]);
}

#[test]
fn fewer_voters_than_allowed_are_chosen_if_that_is_safer() {
    let chosen = |members: &[Candidate], voters: &[u64]| {
        choose_voters(members, &ids(voters), MemberId(voters[0]), 5).unwrap_or_else(|| ids(voters))
    };
    let crowded = ["a", "a", "a", "b", "c"].iter().zip(1..).map(|(site, id)| present(id, site));
    assert_eq!(chosen(&crowded.collect::<Vec<_>>(), &[1, 2, 3, 4, 5]), ids(&[1, 4, 5]));
    let sites = ["a", "b", "c", "d", "e"];
    let all: Vec<Candidate> = sites.iter().zip(1..).map(|(site, id)| present(id, site)).collect();
    assert_eq!(chosen(&all, &[1, 2, 3]), ids(&[1, 2, 3, 4, 5]));
    let without_two = [&all[..3], &[absent(4, "d"), absent(5, "e")]].concat();
    assert_eq!(chosen(&without_two, &[1, 2, 3, 4, 5]), ids(&[1, 2, 3]));
}

#[test]
fn with_many_members_a_good_choice_is_still_found() {
    let members: Vec<Candidate> = (1..=40).map(|id| present(id, if id <= 38 { "a" } else { "b" })).collect();
    let chosen = choose_voters(&members, &ids(&[1]), MemberId(1), 5).unwrap();
    assert_eq!(chosen.len(), 5);
    assert_eq!(chosen.iter().filter(|id| id.0 > 38).count(), 2, "{chosen:?}");
}

/// Every layout of three to six members in three sites, from every set of voters, with one member absent or none.
#[test]
fn in_every_small_layout_one_change_reaches_an_odd_and_spread_set_of_voters() {
    for (count, voters_max) in (3..=6u32).flat_map(|count| [(count, 3), (count, 5)]) {
        // The leader is member 0, in site a.
        for layout in (0..3usize.pow(count)).step_by(3) {
            let site = |id: u64| ["a", "b", "c"][layout / 3usize.pow(id as u32) % 3];
            for (seats, gone) in
                (1..1u64 << count).step_by(2).flat_map(|seats| [(seats, None), (seats, Some(1))])
            {
                let member = |id| if Some(id) == gone { absent(id, site(id)) } else { present(id, site(id)) };
                let members: Vec<Candidate> = (0..count.into()).map(member).collect();
                let voters = members.iter().map(|member| member.id).filter(|id| seats >> id.0 & 1 == 1);
                assert_settles(&members, voters.collect(), voters_max);
            }
        }
    }
}

fn assert_settles(members: &[Candidate], voters: BTreeSet<MemberId>, voters_max: usize) {
    let eligible = members.iter().filter(|member| member.is_ready || voters.contains(&member.id));
    let sites: Vec<&Site> = eligible.map(|member| &member.site).collect();
    let chosen = choose_voters(members, &voters, MemberId(0), voters_max).unwrap_or(voters.clone());
    let case = || format!("{members:?}: {voters:?} to {chosen:?}");
    assert_eq!(choose_voters(members, &chosen, MemberId(0), voters_max), None, "flaps: {}", case());
    assert!([sites.len().min(3), voters_max].contains(&chosen.len()), "{}", case());
    if BTreeSet::from_iter(&sites).len() == 3 {
        let votes = |site| chosen.iter().filter(|id| &members[id.0 as usize].site == site).count();
        assert!(sites.iter().all(|site| votes(*site) <= chosen.len() / 2), "{}", case());
    }
}

/// A moment between two events.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Moment {
    runs: [bool; 4],
    voters: BTreeSet<MemberId>,
}

#[derive(Clone, Copy, Debug)]
enum Event {
    Stop(usize),
    Kill(usize),
    Start(usize),
}

impl Moment {
    fn has_quorum(&self, voters: &BTreeSet<MemberId>) -> bool {
        let running = voters.iter().filter(|id| self.runs[id.0 as usize]).count();
        running > voters.len() / 2
    }

    /// Changes the voters until no choice is better. `stopping` runs, but gives up its vote.
    fn settle(&mut self, stopping: Option<usize>) {
        let members: Vec<Candidate> = (0..4)
            .map(|member| match self.runs[member] && stopping != Some(member) {
                true => present(member as u64, SITES[member]),
                false => absent(member as u64, SITES[member]),
            })
            .collect();
        for _ in 0..4 {
            if !self.has_quorum(&self.voters) {
                return;
            }
            let leads = |id: &&MemberId| self.runs[id.0 as usize] && stopping != Some(id.0 as usize);
            let Some(leader) = self.voters.iter().find(leads).copied() else { return };
            match choose_voters(&members, &self.voters, leader, 3) {
                // The change needs a quorum of both sets.
                Some(voters) if self.has_quorum(&voters) => self.voters = voters,
                _ => return,
            }
        }
        panic!("the voters never settle: {self:?}");
    }

    fn after(&self, event: Event) -> Moment {
        let mut next = self.clone();
        match event {
            Event::Stop(member) => {
                next.settle(Some(member));
                next.runs[member] = false;
            }
            Event::Kill(member) => next.runs[member] = false,
            Event::Start(member) => next.runs[member] = true,
        }
        next
    }

    fn survives_any_site(&self) -> bool {
        let seats: Vec<(Site, bool)> = self
            .voters
            .iter()
            .map(|id| (Site::Named(SITES[id.0 as usize].to_string()), self.runs[id.0 as usize]))
            .collect();
        let sites = seats.iter().map(|(site, _)| site.clone()).collect();
        critical_sites(&seats, &sites).is_empty()
    }
}

/// With and without time between the events for the cluster to settle.
#[test]
fn after_any_eight_events_the_four_machines_survive_the_loss_of_any_site_if_three_are_up() {
    let first = Moment { runs: [true; 4], voters: ids(&[0, 2, 3]) };
    let mut seen: BTreeMap<Moment, Vec<Event>> = BTreeMap::from([(first, Vec::new())]);
    let mut checked = 0;
    for _ in 0..8 {
        for (moment, course) in seen.clone() {
            for member in 0..4 {
                let events = match moment.runs[member] {
                    true => vec![Event::Stop(member), Event::Kill(member)],
                    false => vec![Event::Start(member)],
                };
                for event in events {
                    let hasty = moment.after(event);
                    let mut settled = hasty.clone();
                    settled.settle(None);
                    let course = [&course[..], &[event]].concat();
                    let are_three_sites_up =
                        settled.runs[2] && settled.runs[3] && (settled.runs[0] || settled.runs[1]);
                    if are_three_sites_up {
                        assert!(settled.survives_any_site(), "{course:?}: {settled:?}");
                        checked += 1;
                    }
                    for next in [hasty, settled] {
                        seen.entry(next).or_insert_with(|| course.clone());
                    }
                }
            }
        }
    }
    assert!(checked > 100, "{checked} moments with three sites");
}

/// Each of the ways to lose the machines on premises leaves a quorum in the cloud.
#[test]
fn the_cloud_goes_on_when_both_machines_on_premises_stop_or_die() {
    let before = Moment { runs: [true; 4], voters: ids(&[0, 2, 3]) };
    for events in [
        [Event::Stop(0), Event::Stop(1)],
        [Event::Stop(1), Event::Stop(0)],
        [Event::Kill(0), Event::Kill(1)],
        [Event::Stop(0), Event::Kill(1)],
    ] {
        let after = events.iter().fold(before.clone(), |moment, event| moment.after(*event));
        assert!(after.has_quorum(&after.voters), "{events:?}: {after:?}");
    }
}
