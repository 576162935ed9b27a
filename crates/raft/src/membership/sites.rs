//! The site of each member: the one that `--site` names, or one that is inferred from round trips.

use std::collections::BTreeMap;
use std::time::Duration;

use dqlited_store::MemberId;

/// Members with a shorter round trip between them are taken to be in one site.
const SAME_SITE_BELOW: Duration = Duration::from_millis(3);

/// Members that fail together.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Site {
    /// The site that `--site` names.
    Named(String),
    /// A site without a name, known by its member with the lowest id.
    Of(MemberId),
}

impl Site {
    /// The site in a member's record.
    pub fn new(name: &str, member: MemberId) -> Site {
        if name.is_empty() { Site::Of(member) } else { Site::Named(name.to_string()) }
    }
}

/// The sites of members, given their `--site`. Members without one are grouped with those near them. A group belongs to
/// the site of the nearest member that names one, if that member is near as well.
pub(crate) fn infer_sites(
    names: &BTreeMap<MemberId, String>,
    round_trip: impl Fn(MemberId, MemberId) -> Option<Duration>,
) -> BTreeMap<MemberId, Site> {
    let mut sites: BTreeMap<_, _> = names.iter().map(|(id, name)| (*id, Site::new(name, *id))).collect();
    let pairs = names.keys().flat_map(|one| names.range(..*one).map(|(other, _)| (*one, *other)));
    let measured = pairs.filter_map(|(one, other)| Some((round_trip(one, other)?, one, other)));
    let mut near: Vec<_> = measured.filter(|(round_trip, ..)| *round_trip < SAME_SITE_BELOW).collect();
    near.sort();
    for (_, one, other) in near {
        // Named sites sort first, so a name wins. Two named sites stay apart.
        let mut both = [sites[&one].clone(), sites[&other].clone()];
        both.sort();
        if let [kept, merged @ Site::Of(_)] = both {
            sites.values_mut().filter(|site| **site == merged).for_each(|site| site.clone_from(&kept));
        }
    }
    sites
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Members on a line, each with its `--site` and its position in milliseconds.
    fn inferred(members: &[(&str, u64)]) -> Vec<Site> {
        let names = members.iter().zip(0..).map(|((name, _), id)| (MemberId(id), name.to_string())).collect();
        let at = |member: MemberId| members[member.0 as usize].1;
        infer_sites(&names, |one, other| Some(Duration::from_millis(at(one).abs_diff(at(other)))))
            .into_values()
            .collect()
    }

    #[test]
    fn members_without_a_site_are_grouped_below_three_milliseconds() {
        let of = |id| Site::Of(MemberId(id));
        assert_eq!(inferred(&[("", 0), ("", 4), ("", 2), ("", 7), ("", 80)]), [0, 0, 0, 3, 4].map(of));
    }

    #[test]
    fn a_named_site_takes_in_its_neighbours_but_no_other_named_site() {
        let named = |name: &str| Site::Named(name.to_string());
        assert_eq!(inferred(&[("a", 0), ("b", 1), ("", 2), ("a", 80)]), ["a", "b", "b", "a"].map(named));
    }
}
