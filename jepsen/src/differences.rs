//! Finds the revision from which members differ, so that the page can show what happened then.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use dqlited_checker::Violation;
use dqlited_checker::history::{Change, History};
use dqlited_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use dqlited_proto::etcdserverpb::{HashKvRequest, HashKvResponse};
use futures::future::try_join_all;

use crate::client::connect;
use crate::observer::Followed;
use crate::retry::retry;

/// How long the members may take to return hashes that can be compared.
const HASHES_MAX: Duration = Duration::from_secs(60);

/// The first difference between the histories that the watches of the members have delivered.
pub fn of_watches(history: &History, followed: &[Followed]) -> Option<Violation> {
    let (first, names) = (&followed[0].changes, &history.settings.members);
    followed.iter().zip(names).skip(1).find_map(|(Followed { changes, .. }, name)| {
        let differs = |place: &usize| first.get(*place) != changes.get(*place);
        let place = (0..first.len().max(changes.len())).find(differs)?;
        let (one, other) = (first.get(place), changes.get(place));
        let revision = one.into_iter().chain(other).map(|change| change.revision).min()?;
        let what = format!(
            "the watches differ: {} delivers {}, but {name} delivers {}",
            names[0],
            describe(one),
            describe(other)
        );
        Some(Violation { what, at: history.time_of(revision) })
    })
}

fn describe(change: Option<&Change>) -> String {
    match change {
        None => "nothing more".into(),
        Some(Change { revision, key, record: None }) => {
            format!("the deletion of {key} at revision {revision}")
        }
        Some(Change { revision, key, record: Some(record) }) => format!(
            "{key}={} at revision {revision} (created {}, version {}, lease {})",
            record.value, record.created, record.version, record.lease
        ),
    }
}

/// Compares the members' hashes at the revision `end`. If they differ, bisects the revisions that are not compacted.
///
/// # Errors
/// If a member does not answer, or the members keep different compact revisions.
pub async fn of_hashes(
    history: &History,
    end: i64,
    hashes_at: impl AsyncFn(i64) -> Result<Vec<HashKvResponse>>,
) -> Result<Option<Violation>> {
    let comparable = async |revision| {
        let answers = hashes_at(revision).await?;
        // A compaction whose request timed out may arrive only now, and changes the hash.
        let compacted: Vec<i64> = answers.iter().map(|answer| answer.compact_revision).collect();
        ensure!(are_equal(&compacted), "the compact revisions of the members are {compacted:?}");
        Ok((compacted[0], answers.iter().map(|answer| answer.hash).collect::<Vec<_>>()))
    };
    let (compacted, hashes) = retry("compare the hashes", HASHES_MAX, async || comparable(end).await).await?;
    if are_equal(&hashes) {
        return Ok(None);
    }
    let (mut low, mut differing, mut last_equal) = (compacted.max(0), end, None);
    while low + 1 < differing {
        let middle = low.midpoint(differing);
        match tokio::time::timeout(HASHES_MAX, comparable(middle)).await {
            Ok(Ok((_, hashes))) if are_equal(&hashes) => (low, last_equal) = (middle, Some(middle)),
            Ok(Ok(_)) => differing = middle,
            // The difference is certain, only its beginning is not.
            _ => break,
        }
    }
    let doubt = if last_equal == Some(differing - 1) {
        ""
    } else {
        " or an earlier one, which cannot be compared any more"
    };
    let named = history.settings.members.iter().zip(hashes).map(|(name, hash)| format!("{name} {hash:08x}"));
    let named = named.collect::<Vec<_>>().join(", ");
    let what =
        format!("the hashes differ since revision {differing}{doubt}; at revision {end} they are: {named}");
    Ok(Some(Violation { what, at: history.time_of(differing) }))
}

/// Asks all members for their HashKV at a revision.
pub async fn hashes(urls: &[String], revision: i64) -> Result<Vec<HashKvResponse>> {
    let hash = async |url: &str| {
        let mut maintenance = MaintenanceClient::new(connect(url, None).await?);
        anyhow::Ok(maintenance.hash_kv(HashKvRequest { revision }).await?.into_inner())
    };
    try_join_all(urls.iter().map(async |url| hash(url).await.with_context(|| url.clone()))).await
}

fn are_equal<T: PartialEq>(values: &[T]) -> bool {
    values.iter().all(|value| *value == values[0])
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::page;

    /// Two members, and revision N in second N.
    fn history() -> History {
        let seen = (1..=100).map(|revision| (revision, revision as u64 * 1_000_000_000)).collect();
        let mut history = History { seen, ..History::default() };
        history.settings.members = vec!["a".into(), "b".into()];
        history
    }

    fn answer(hash: u32, compact_revision: i64) -> HashKvResponse {
        HashKvResponse { hash, compact_revision, ..HashKvResponse::default() }
    }

    fn page_with(violation: Option<Violation>) -> String {
        let history = History { disagreements: Vec::from_iter(violation), ..history() };
        page::html(&history, &dqlited_checker::check(&history))
    }

    #[tokio::test]
    async fn the_page_shows_the_time_since_which_hashes_differ() {
        for (since, shown, text) in [(37, 37, "37;"), (100, 100, "100;"), (5, 21, "21 or an earlier")] {
            let hashes = async |revision| Ok(vec![answer(0, 20), answer(u32::from(revision >= since), 20)]);
            let page = page_with(of_hashes(&history(), 100, hashes).await.unwrap());
            assert!(page.contains(&format!("since revision {text}")), "{since}");
            assert!(page.contains(&format!(">{shown}.000 s")), "{since}");
        }
    }

    #[test]
    fn the_page_shows_the_time_at_which_watches_differ() {
        let followed = [[2, 4], [2, 3]].map(|revisions| Followed {
            changes: revisions.map(|revision| Change { revision, key: "k".into(), record: None }).into(),
            seen: Vec::new(),
        });
        assert!(page_with(of_watches(&history(), &followed)).contains(">3.000 s"));
    }

    #[tokio::test]
    async fn a_compaction_between_two_answers_is_no_difference() {
        let lagging = Cell::new(Some(answer(1, 10)));
        let hashes = async |_| Ok(vec![lagging.take().unwrap_or(answer(2, 20)), answer(2, 20)]);
        assert_eq!(of_hashes(&history(), 100, hashes).await.unwrap(), None);
    }
}
