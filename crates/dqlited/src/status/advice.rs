//! Says in plain words what may fail now, and what would make the cluster safer.

use std::collections::BTreeSet;

use dqlited_raft::{Site, critical_sites};

use crate::flags::one_of;

/// What the advice needs to know about a member.
pub struct Member {
    pub name: String,
    pub site: String,
    /// As in the status: leader, voter, stand-by, learner, or not started.
    pub role: String,
    pub is_voter: bool,
    pub is_reachable: bool,
}

/// One or two sentences. `chooses_voters`: the cluster spreads its votes by itself.
pub fn advice(members: &[Member], chooses_voters: bool) -> String {
    if members.len() == 1 {
        return "If this member fails, writes stop: add members with `dqlited add-node`.".to_string();
    }
    let voters = members.iter().filter(|member| member.is_voter);
    let seats: Vec<(Site, bool)> =
        voters.clone().map(|voter| (Site::Named(voter.site.clone()), voter.is_reachable)).collect();
    let (reachable, quorum) =
        (seats.iter().filter(|(_, is_reachable)| *is_reachable).count(), seats.len() / 2 + 1);
    if reachable < quorum && !seats.is_empty() {
        return format!(
            "Writes have stopped here: too few voters are reachable. Start or reconnect {}.",
            absent(voters)
        );
    }
    if !members.iter().any(|member| member.role == "leader") {
        return "No leader is known here yet, so writes wait.".to_string();
    }
    let sites: BTreeSet<&str> =
        members.iter().filter(|member| member.is_reachable).map(|member| &*member.site).collect();
    let is_critical =
        |site: &&str| !critical_sites(&seats, &[Site::Named(site.to_string())].into()).is_empty();
    let critical: Vec<&str> = sites.iter().copied().filter(is_critical).collect();
    if critical.is_empty() {
        return "Survives the loss of any one site.".to_string();
    }
    let survives = if reachable > quorum { " Survives the loss of any one member." } else { "" };
    format!(
        "If {} fails, writes stop: {}.{survives}",
        one_of(&critical),
        remedy(members, sites.len(), chooses_voters)
    )
}

fn remedy(members: &[Member], sites: usize, chooses_voters: bool) -> String {
    let has_voter = |site: &str| members.iter().any(|member| member.is_voter && member.site == site);
    let learner = members.iter().find(|member| member.role == "learner" && !has_voter(&member.site));
    match (absent(members.iter()), learner) {
        (missing, _) if !missing.is_empty() => format!("start or reconnect {missing}"),
        (_, Some(learner)) => format!("promote {} (etcdctl member promote)", learner.name),
        _ if sites == 1 => "add members in two more sites".to_string(),
        _ if sites == 2 => "add a member in a third site".to_string(),
        _ if chooses_voters => "wait until all members have caught up and the votes are spread".to_string(),
        _ => "set --voters=3 on all members, so that the cluster spreads its votes".to_string(),
    }
}

fn absent<'m>(members: impl Iterator<Item = &'m Member>) -> String {
    let names: Vec<&str> =
        members.filter(|member| !member.is_reachable).map(|member| &*member.name).collect();
    names.join(" and ").replacen(" and ", ", ", names.len().saturating_sub(2))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The advice for the machines of the README with these roles. A `!` marks one that is unreachable.
    fn advice_for(roles: &str) -> String {
        let machines = [("dc1", "onprem"), ("dc2", "onprem"), ("do1", "cloud-1"), ("do2", "cloud-2")];
        let members = machines.into_iter().zip(roles.split(' ')).map(|((name, site), role)| Member {
            name: name.into(),
            site: site.into(),
            role: role.trim_end_matches('!').into(),
            is_voter: role.starts_with("voter") || role == "leader",
            is_reachable: !role.ends_with('!'),
        });
        advice(&Vec::from_iter(members), false)
    }

    #[test]
    fn the_advice_names_what_may_not_fail_and_what_to_do() {
        for (roles, expected) in [
            ("leader stand-by! voter voter", "Survives the loss of any one site."),
            (
                "leader voter voter",
                "If onprem fails, writes stop: add a member in a third site. Survives the loss of any one member.",
            ),
            (
                "voter! stand-by! leader voter",
                "If cloud-1 or cloud-2 fails, writes stop: start or reconnect dc1 and dc2.",
            ),
            ("voter voter leader voter", "If onprem fails, writes stop: set --voters=3 on all members"),
            (
                "voter voter leader learner",
                "If onprem fails, writes stop: promote do2 (etcdctl member promote).",
            ),
            (
                "voter! voter! voter voter",
                "Writes have stopped here: too few voters are reachable. Start or reconnect dc1 and dc2.",
            ),
            ("voter voter voter", "No leader is known here yet"),
        ] {
            assert!(advice_for(roles).starts_with(expected), "{roles}: {}", advice_for(roles));
        }
    }
}
