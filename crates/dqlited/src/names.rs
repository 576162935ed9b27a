//! The rules for the names of sites, members and clients.

use dqlited_store::read::MemberRecord;

use crate::failure::Failure;
use crate::nearest::edits;

const BYTES_MAX: usize = 63;
/// A new site with at most this many other letters than a known one is probably a typing error.
const TYPING_ERRORS_MAX: usize = 2;

/// Checks a name that appears in tables, certificates and file names.
pub fn check(name: &str) -> Result<(), String> {
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "-_.".contains(letter);
    if (1..=BYTES_MAX).contains(&name.len()) && name.chars().all(is_allowed) {
        return Ok(());
    }
    Err(format!(
        "{name:?} is not allowed, expected at most {BYTES_MAX} letters, digits, dots, dashes or underscores"
    ))
}

/// Refuses the name of another member.
pub fn check_unused(name: &str, others: &[MemberRecord]) -> Result<(), Failure> {
    let Some(other) = others.iter().find(|other| other.name == name) else { return Ok(()) };
    Err(Failure::new(format!("the name {name} belongs to the member at {}", other.peer_urls.join(",")))
        .hint(format!("choose another --name, or first run `dqlited remove-node {name}` on a member")))
}

/// Refuses a new site that looks like a mistyped known one. The cluster would take it for an independent place, and might
/// put a majority of its votes into one building.
pub fn check_new_site(site: &str, members: &[MemberRecord]) -> Result<(), Failure> {
    let letters = |name: &str| name.replace(|letter: char| letter.is_ascii_digit(), "");
    let known = members.iter().map(|member| member.site.as_str()).filter(|known| !known.is_empty());
    // The site is known, or differs from a known one only in digits.
    if site.is_empty() || known.clone().any(|known| letters(known) == letters(site)) {
        return Ok(());
    }
    match known.map(|known| (edits(&site.to_lowercase(), &known.to_lowercase()), known)).min() {
        Some((..=TYPING_ERRORS_MAX, meant)) => {
            Err(Failure::new(format!("--site {site}: did you mean {meant}? If not, add --new-site")))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_site_may_differ_from_a_known_one_in_digits_but_not_in_a_letter_or_two() {
        let members =
            ["onprem", "cloud-1", ""].map(|site| MemberRecord { site: site.into(), ..Default::default() });
        for site in ["", "onprem", "cloud-2", "cloud-10", "onprem2", "office", "eu"] {
            assert_eq!(check_new_site(site, &members), Ok(()), "{site}");
        }
        for (site, meant) in
            [("onprm", "onprem"), ("onperm", "onprem"), ("ONPREM", "onprem"), ("clod-1", "cloud-1")]
        {
            let expected = format!("--site {site}: did you mean {meant}? If not, add --new-site");
            assert_eq!(check_new_site(site, &members), Err(Failure::new(expected)));
        }
    }
}
