//! Repeats the runner's own requests. The cluster may take a while to recover, so one timeout is no violation.
//! The clients of a workload never retry.

use std::time::Duration;

use anyhow::{Context, Result};
use tokio::time::{Instant, sleep, timeout_at};

/// Pause between two attempts.
const PAUSE: Duration = Duration::from_millis(200);

/// Repeats an attempt until it succeeds. The first failure is printed, so that it does not go unnoticed.
///
/// # Errors
/// The last failure, once `within` has passed.
pub async fn retry<T>(
    what: &str,
    within: Duration,
    mut attempt: impl AsyncFnMut() -> Result<T>,
) -> Result<T> {
    let (deadline, mut last) = (Instant::now() + within, None);
    while Instant::now() < deadline {
        match timeout_at(deadline, attempt()).await {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(error)) => {
                if last.is_none() {
                    println!("  retrying: {what}: {error:#}");
                }
                last = Some(error);
                sleep(PAUSE).await;
            }
            Err(_) => break,
        }
    }
    let error = last.unwrap_or_else(|| anyhow::anyhow!("no answer"));
    Err(error).with_context(|| format!("{what}: no success within {within:?}"))
}

/// Repeats a change that the cluster refuses to make twice. An attempt that timed out may have been carried out, which
/// `is_done` finds out.
///
/// # Errors
/// The last failure, once `within` has passed.
pub async fn retry_change(
    what: &str,
    within: Duration,
    change: impl AsyncFn() -> Result<()>,
    is_done: impl AsyncFn() -> Result<bool>,
) -> Result<()> {
    let attempt = async || match change().await {
        Err(_) if is_done().await.unwrap_or(false) => Ok(()),
        outcome => outcome,
    };
    retry(what, within, attempt).await
}

#[cfg(test)]
mod tests {
    use anyhow::{bail, ensure};

    use super::*;

    const LONG: Duration = Duration::from_secs(30);

    #[tokio::test]
    async fn one_timeout_is_no_failure() {
        let mut attempts = 0;
        let attempt = async || {
            attempts += 1;
            ensure!(attempts > 1, "timed out");
            Ok(attempts)
        };
        assert_eq!(retry("read", LONG, attempt).await.unwrap(), 2);
    }

    #[tokio::test]
    async fn an_attempt_that_hangs_fails_at_the_limit() {
        let error = retry::<()>("read", PAUSE, std::future::pending).await.unwrap_err();
        assert_eq!(format!("{error:#}"), "read: no success within 200ms: no answer");
    }

    #[tokio::test]
    async fn a_change_without_an_answer_counts_only_if_it_was_carried_out() {
        let change = async || bail!("timed out");
        assert!(retry_change("promote", LONG, change, async || Ok(true)).await.is_ok());
        assert!(retry_change("promote", PAUSE, change, async || Ok(false)).await.is_err());
        assert!(retry_change("promote", PAUSE, change, async || bail!("no leader")).await.is_err());
    }
}
