//! Tests of clusters that choose their voters: the loss of a site, members that stop, and removals.

use std::collections::BTreeSet;

use dqlited_store::MemberId;
use dqlited_store::command::RemoveMember;

use super::cluster::{Cluster, initial};
use super::membership::{add, change};
use super::*;
use crate::protocol::entry::decode_membership;
use crate::protocol::quorum::Quorum;
use crate::{Environment, MemberChange};

const GRACE: Duration = Duration::from_secs(5);

/// Members that joined one after another, and choose three voters.
async fn grown(count: usize) -> Cluster {
    grown_in(Environment::default(), count).await
}

async fn grown_in(environment: Environment, count: usize) -> Cluster {
    let mut cluster = Cluster::empty();
    cluster.environment = environment;
    cluster.voters_max = 3;
    let (first, _) = cluster.start_member(initial(1), vec![initial(1)], false).await.unwrap();
    cluster.nodes.insert(first.member_id(), first.clone());
    for n in 2..=count {
        add(&first, n, false).await;
        cluster.join(n).await;
    }
    cluster
}

impl Cluster {
    async fn id(&self, name: &str) -> MemberId {
        let members = self.nodes.values().next().unwrap().members().await.unwrap();
        members.into_iter().find(|member| member.name == name).unwrap().id
    }

    /// Waits until all running members know these voters.
    async fn until_voters(&self, expected: &[MemberId]) {
        let expected = BTreeSet::from_iter(expected.iter().copied());
        let is_known = |node: &Node| node.parts.consensus.quorum().voters() == expected;
        until("these members vote", || self.nodes.values().all(is_known)).await;
    }

    async fn stop_one(&mut self, member: MemberId) {
        let node = self.nodes.remove(&member).unwrap();
        node.prepare_stop(GRACE).await;
        node.stop(GRACE).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_over_three_sites_survives_the_loss_of_the_one_with_two_members() {
    let mut cluster = grown(4).await;
    let [first, second, third, fourth] =
        [cluster.id("n1").await, cluster.id("n2").await, cluster.id("n3").await, cluster.id("n4").await];
    cluster.until_voters(&[first, third, fourth]).await;
    put(&cluster.nodes[&second], "through a stand-by", "v").await;
    assert!(!cluster.nodes[&second].status().is_voter);
    for member in [second, first] {
        cluster.nodes.remove(&member).unwrap().kill().await;
    }
    put(&cluster.nodes[&third], "from the cloud", "v").await;
    assert_eq!(get(&cluster.nodes[&fourth], "through a stand-by").await.as_deref(), Some(&b"v"[..]));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_stops_gives_its_vote_to_the_stand_by_of_its_site() {
    let mut cluster = grown(4).await;
    let [first, second, third, fourth] =
        [cluster.id("n1").await, cluster.id("n2").await, cluster.id("n3").await, cluster.id("n4").await];
    cluster.until_voters(&[first, third, fourth]).await;
    cluster.stop_one(first).await;
    cluster.until_voters(&[second, third, fourth]).await;
    // Nobody is left who could take over this one, so it keeps its vote for its return.
    cluster.stop_one(second).await;
    cluster.until_voters(&[second, third, fourth]).await;
    put(&cluster.nodes[&third], "from the cloud", "v").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_two_members_both_vote_and_either_can_be_removed() {
    let mut cluster = grown(2).await;
    let [first, second] = [cluster.id("n1").await, cluster.id("n2").await];
    cluster.until_voters(&[first, second]).await;
    let node = cluster.nodes[&second].clone();
    assert_eq!(node.check_change(MemberChange::Remove(first), soon()).await.unwrap(), None);
    change(&node, Kind::RemoveMember(RemoveMember { member: first.0 })).await;
    node.removal_finished(first, soon()).await.unwrap();
    cluster.nodes.remove(&first).unwrap().stop(GRACE).await;
    cluster.until_voters(&[second]).await;
    put(&node, "k", "v").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stand_by_that_stops_is_not_given_a_vote() {
    let mut cluster = grown(4).await;
    let [first, second, third, fourth] =
        [cluster.id("n1").await, cluster.id("n2").await, cluster.id("n3").await, cluster.id("n4").await];
    cluster.until_voters(&[first, third, fourth]).await;
    cluster.nodes[&first].transfer_leadership(third, soon()).await.unwrap();
    put(&cluster.nodes[&second], "under the new leader", "v").await;
    put(&cluster.nodes[&third], "which is ready", "v").await;
    cluster.nodes[&second].prepare_stop(GRACE).await;
    cluster.stop_one(first).await;
    assert_eq!(cluster.nodes[&third].voters(), [first, third, fourth].into());
    cluster.stop().await;
}

/// Stops the voter on premises. Returns, for each membership in the log since then, whether the cloud alone is a quorum.
async fn cloud_quorums_during_a_stop(environment: Environment) -> Vec<bool> {
    let mut cluster = grown_in(environment, 4).await;
    let [first, third, fourth] = [cluster.id("n1").await, cluster.id("n3").await, cluster.id("n4").await];
    cluster.until_voters(&[first, third, fourth]).await;
    let cloud = cluster.nodes[&third].clone();
    put(&cloud, "before", "v").await;
    let before = cloud.status().applied_index;
    cluster.stop_one(first).await;
    put(&cloud, "after", "v").await;
    let entries = cloud.log().read(before, u64::MAX, usize::MAX).unwrap();
    cluster.stop().await;
    let memberships = entries.iter().filter_map(|entry| decode_membership(&entry.payload).ok());
    memberships
        .map(|membership| Quorum::of(&membership).is_reached_by(|member| [third, fourth].contains(&member)))
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn at_no_moment_of_a_handover_does_the_cloud_depend_on_the_datacenter() {
    assert_eq!(cloud_quorums_during_a_stop(Environment::default()).await, [true, true]);
}

#[cfg(feature = "planted-bugs")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn m44_m45_a_handover_in_two_steps_and_a_missing_one_are_found() {
    let with = |bug| cloud_quorums_during_a_stop(Environment { bugs: vec![bug], ..Environment::default() });
    assert!(with(crate::Bug::PromoteFirst).await.contains(&false));
    assert!(with(crate::Bug::StopIsNotNoted).await.is_empty());
}
