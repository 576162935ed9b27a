//! The crash tests find each planted bug; without a bug the same cases pass.

use std::sync::{Arc, Mutex};

use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::TestRunner;

use super::crash::case;
use super::model::{Case, End, Life, Step, run_case};
use super::small;
use crate::planted::BLIND_SALTS;
use crate::{LogOptions, PlantedBug};

/// Number of cases to try. They are the same in each run.
const CASES: usize = 600;

fn random_cases() -> Vec<Case> {
    let mut runner = TestRunner::deterministic();
    (0..CASES).map(|_| case().new_tree(&mut runner).unwrap().current()).collect()
}

/// Several batches are torn at once, then a new batch replaces the first of them.
fn cut_tails() -> Vec<Case> {
    let one = || vec![Step::Append(vec![800]), Step::Drain];
    let lives = |call| {
        vec![
            Life { steps: one(), end: End::PowerCut(None) },
            Life { steps: vec![Step::Append(vec![800; 4]), Step::Drain], end: End::PowerCut(Some(call)) },
            Life { steps: one(), end: End::PowerCut(None) },
        ]
    };
    let case = |seed| Case { lives: lives(seed % 16), segment_bytes_first: 16384, seed };
    (0..CASES as u64).map(case).collect()
}

fn first_red(cases: &[Case], planted: Option<PlantedBug>) -> Option<(usize, String)> {
    let options = LogOptions { planted, ..small() };
    let mut cases = cases.iter().enumerate();
    cases.find_map(|(number, case)| run_case(case, &options).err().map(|broken| (number, broken)))
}

#[track_caller]
fn assert_found(bug: PlantedBug, cases: &[Case]) {
    let (number, broken) = first_red(cases, Some(bug)).unwrap_or_else(|| panic!("{bug:?} was not found"));
    eprintln!("{bug:?}: case {number}: {}", broken.chars().take(300).collect::<String>());
}

#[test]
fn without_a_planted_bug_the_same_cases_pass() {
    assert_eq!(first_red(&random_cases(), None), None);
    assert_eq!(first_red(&cut_tails(), None), None);
}

#[test]
fn acknowledging_before_the_sync_is_found() {
    assert_found(PlantedBug::AcknowledgeBeforeSync, &random_cases());
}

#[test]
fn opening_without_a_sync_is_found() {
    assert_found(PlantedBug::OpenWithoutSync, &random_cases());
}

#[test]
fn a_cut_tail_that_is_not_zeroed_is_found() {
    assert_found(PlantedBug::CutWithoutZeroing, &cut_tails());
}

#[test]
fn recycling_before_the_purge_is_durable_is_found() {
    assert_found(PlantedBug::RecycleBeforePurge, &random_cases());
}

#[test]
fn a_vote_that_is_not_synced_is_found() {
    // Without entries, whose loss would be noticed as well.
    let votes = |seed| Case {
        lives: vec![Life { steps: vec![Step::Vote, Step::Drain], end: End::PowerCut(None) }; 2],
        segment_bytes_first: 16384,
        seed,
    };
    let cases: Vec<Case> = (0..16).map(votes).collect();
    assert_eq!(first_red(&cases, None), None);
    assert_found(PlantedBug::VoteWithoutSync, &cases);
}

#[test]
fn a_vote_that_overtakes_appends_is_found() {
    assert_found(PlantedBug::VoteOvertakesAppends, &random_cases());
}

#[test]
fn a_torn_tail_that_no_checksum_covers_is_found() {
    let salts = Mutex::new(BLIND_SALTS);
    let options =
        LogOptions { salt_source: Some(Arc::new(move || salts.lock().unwrap().next().unwrap())), ..small() };
    let cases = cut_tails();
    assert!(cases.iter().any(|case| run_case(case, &options).is_ok()), "the bug needs a torn write");
    assert!(cases.iter().any(|case| run_case(case, &options).is_err()));
}
