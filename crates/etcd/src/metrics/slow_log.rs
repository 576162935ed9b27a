//! Logs requests that take longer than `--warning-apply-duration`, with their keys and the time of each
//! stage. The time that the distance between the members explains does not count.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use dqlited_raft::{ReadTimes, WriteTimes};
use tracing::warn;

/// Limit of log lines. Further slow requests are folded into a count in the next line.
const LINES_PER_MINUTE: u64 = 10;
/// Round trips to the quorum that a request may take. A read may wait for the round of an earlier one first.
const ROUND_TRIPS_ALLOWED: u32 = 2;
/// Keys are cut to this length.
const KEY_BYTES_SHOWN: usize = 128;

/// Where the time of a request went. Stages that the request did not go through stay `None`. Stages never
/// overlap: their sum is the time between `started` and `reached`.
#[derive(Clone, Copy, Debug)]
struct Stages {
    started: Instant,
    reached: Instant,
    barrier: Option<Duration>,
    queue: Option<Duration>,
    log: Option<Duration>,
    apply: Option<Duration>,
    delete: Option<Duration>,
    read: Option<Duration>,
    /// The time that the client took to read the ready part of a stream. It does not count as this member's
    /// time.
    send: Option<Duration>,
    /// Only the answer is left to be made.
    is_executed: bool,
}

impl Stages {
    fn begin(now: Instant) -> Stages {
        Stages {
            started: now,
            reached: now,
            barrier: None,
            queue: None,
            log: None,
            apply: None,
            delete: None,
            read: None,
            send: None,
            is_executed: false,
        }
    }

    /// Ends a stage at `moment` and returns its duration. A moment before the previous one counts as no time.
    fn lap(&mut self, moment: Instant) -> Duration {
        let time = moment.saturating_duration_since(self.reached);
        self.reached = self.reached.max(moment);
        time
    }
}

fn add(stage: &mut Option<Duration>, time: Duration) {
    *stage = Some(stage.unwrap_or_default() + time);
}

/// A running request. It ends when this is dropped: after an answer, after an error, or because the client
/// has gone.
pub struct SlowRequest<'a> {
    log: &'a SlowLog,
    request: &'static str,
    key: Bytes,
    range_end: Bytes,
    stages: Stages,
}

impl SlowRequest<'_> {
    /// Notes the keys of the request.
    pub fn set_keys(&mut self, key: &Bytes, range_end: &Bytes) {
        (self.key, self.range_end) = (key.clone(), range_end.clone());
    }

    /// The barrier of a read is confirmed.
    pub fn leadership_confirmed(&mut self) {
        let time = self.stages.lap(Instant::now());
        add(&mut self.stages.barrier, time);
    }

    /// The request is not finished yet.
    pub fn continues(&mut self) {
        self.stages.is_executed = false;
    }

    /// The request has waited for memory or for a reader permit.
    pub fn was_queued(&mut self) {
        let time = self.stages.lap(Instant::now());
        add(&mut self.stages.queue, time);
    }

    /// The request was read.
    pub fn was_read(&mut self, times: ReadTimes) {
        let stages = &mut self.stages;
        let (visible, started, ended) =
            (stages.lap(times.visible), stages.lap(times.started), stages.lap(times.ended));
        add(&mut stages.barrier, visible);
        add(&mut stages.queue, started);
        add(&mut stages.read, ended);
        stages.is_executed = true;
    }

    /// The client has taken the ready part of a stream.
    pub fn was_sent(&mut self) {
        let time = self.stages.lap(Instant::now());
        add(&mut self.stages.send, time);
    }

    /// The request was applied.
    pub fn was_applied(&mut self, times: WriteTimes) {
        let stages = &mut self.stages;
        let (offered, logged, executed) =
            (stages.lap(times.offered), stages.lap(times.logged), stages.lap(times.executed));
        add(&mut stages.queue, offered);
        add(&mut stages.log, logged);
        add(&mut stages.apply, executed);
        stages.is_executed = true;
    }

    /// The compacted revisions are deleted on this member.
    pub fn was_compacted(&mut self) {
        let time = self.stages.lap(Instant::now());
        add(&mut self.stages.delete, time);
        self.stages.is_executed = true;
    }
}

impl Drop for SlowRequest<'_> {
    fn drop(&mut self) {
        let took = self.stages.started.elapsed();
        let own = took.saturating_sub(self.stages.send.unwrap_or_default());
        if own > self.log.limit && self.log.limit > Duration::ZERO {
            let round_trip = (self.log.quorum_round_trip)();
            if own - self.log.limit > ROUND_TRIPS_ALLOWED * round_trip {
                self.log.log(self, took, round_trip);
            }
        }
    }
}

/// The log of slow requests.
pub struct SlowLog {
    limit: Duration,
    quorum_round_trip: Box<dyn Fn() -> Duration + Send + Sync>,
    origin: Instant,
    /// The current minute since `origin`, and in the last 8 bits the number of lines logged in it.
    minute_and_lines: AtomicU64,
    suppressed: AtomicU64,
    /// Number of slow requests since the start.
    count: AtomicU64,
}

impl SlowLog {
    /// Logs requests that take longer than `limit`. Zero disables the log.
    pub fn new(limit: Duration) -> SlowLog {
        SlowLog {
            limit,
            quorum_round_trip: Box::new(|| Duration::ZERO),
            origin: Instant::now(),
            minute_and_lines: AtomicU64::new(0),
            suppressed: AtomicU64::new(0),
            count: AtomicU64::new(0),
        }
    }

    /// Allows for the present round trip to the quorum, on top of the limit.
    pub fn with_round_trip(self, round_trip: impl Fn() -> Duration + Send + Sync + 'static) -> SlowLog {
        SlowLog { quorum_round_trip: Box::new(round_trip), ..self }
    }

    /// Number of slow requests since the start.
    #[cfg(test)]
    pub fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    /// Starts measuring a request.
    pub fn begin(&self, request: &'static str) -> SlowRequest<'_> {
        let stages = Stages::begin(Instant::now());
        SlowRequest { log: self, request, key: Bytes::new(), range_end: Bytes::new(), stages }
    }

    #[cold]
    fn log(&self, slow: &SlowRequest<'_>, took: Duration, round_trip: Duration) {
        self.count.fetch_add(1, Ordering::Relaxed);
        if !self.may_log(self.origin.elapsed().as_secs() / 60) {
            self.suppressed.fetch_add(1, Ordering::Relaxed);
            return;
        }
        let stages = &slow.stages;
        let rest = took.saturating_sub(stages.reached.saturating_duration_since(stages.started));
        let (answer, unanswered) = if stages.is_executed { (Some(rest), None) } else { (None, Some(rest)) };
        warn!(
            request = slow.request,
            key = %shown(&slow.key),
            range_end = %shown(&slow.range_end),
            took_ms = ms(took),
            quorum_round_trip_ms = ms(round_trip),
            barrier_ms = stages.barrier.map(ms),
            queue_ms = stages.queue.map(ms),
            log_ms = stages.log.map(ms),
            apply_ms = stages.apply.map(ms),
            delete_ms = stages.delete.map(ms),
            read_ms = stages.read.map(ms),
            send_ms = stages.send.map(ms),
            answer_ms = answer.map(ms),
            unanswered_ms = unanswered.map(ms),
            lines_left_out = self.suppressed.swap(0, Ordering::Relaxed),
            "slow request"
        );
    }

    fn may_log(&self, minute: u64) -> bool {
        let held = self.minute_and_lines.load(Ordering::Relaxed);
        let lines = if held >> 8 == minute { held & 0xff } else { 0 };
        lines < LINES_PER_MINUTE
            && self
                .minute_and_lines
                .compare_exchange(held, minute << 8 | (lines + 1), Ordering::Relaxed, Ordering::Relaxed)
                .is_ok()
    }
}

/// Milliseconds, rounded down to microseconds, so that the stages never add up to more than the total.
fn ms(time: Duration) -> f64 {
    time.as_micros() as f64 / 1e3
}

fn shown(key: &[u8]) -> String {
    key[..key.len().min(KEY_BYTES_SHOWN)].escape_ascii().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_of_log_lines_per_minute_is_limited() {
        let log = SlowLog::new(Duration::from_millis(100));
        let lines = (0..100).filter(|_| log.may_log(3)).count();
        assert_eq!(lines as u64, LINES_PER_MINUTE);
        assert!(log.may_log(4));
    }

    #[test]
    fn only_requests_over_the_limit_are_slow() {
        let log = SlowLog::new(Duration::from_secs(3600));
        drop(log.begin("Range"));
        assert_eq!(log.count(), 0);
        let log = SlowLog::new(Duration::ZERO);
        let mut never = log.begin("Range");
        never.stages.started -= Duration::from_secs(7200);
        drop(never);
        assert_eq!(log.count(), 0);
        let log = SlowLog::new(Duration::from_secs(3600));
        let mut slow = log.begin("Range");
        slow.stages.started -= Duration::from_secs(7200);
        drop(slow);
        assert_eq!(log.count(), 1);
    }

    #[test]
    fn the_distance_to_the_quorum_makes_no_slow_request() {
        let log = SlowLog::new(Duration::from_secs(10)).with_round_trip(|| Duration::from_secs(20));
        drop(request_at(&log, Instant::now() - Duration::from_secs(30)));
        assert_eq!(log.count(), 0);
        drop(request_at(&log, Instant::now() - Duration::from_secs(51)));
        assert_eq!(log.count(), 1);
    }

    #[test]
    fn a_client_that_reads_slowly_makes_no_slow_request() {
        let log = SlowLog::new(Duration::from_secs(60));
        let started = |seconds| {
            let mut stream = log.begin("RangeStream");
            stream.stages = Stages::begin(Instant::now() - Duration::from_secs(seconds));
            stream
        };
        let mut stream = started(3600);
        stream.was_sent();
        drop(stream);
        assert_eq!(log.count(), 0);
        drop(started(3600));
        assert_eq!(log.count(), 1);
    }

    fn request_at(log: &SlowLog, started: Instant) -> SlowRequest<'_> {
        let mut request = log.begin("Test");
        request.stages = Stages::begin(started);
        request
    }

    #[test]
    fn the_stages_of_a_write_are_the_times_between_its_events() {
        let log = SlowLog::new(Duration::ZERO);
        let started = Instant::now();
        let after = |ms| started + Duration::from_millis(ms);
        let of = |ms| Some(Duration::from_millis(ms));
        let mut write = request_at(&log, started);
        assert!(!write.stages.is_executed);
        write.was_applied(WriteTimes { offered: after(2), logged: after(5), executed: after(12) });
        let stages = write.stages;
        assert_eq!((stages.queue, stages.log, stages.apply), (of(2), of(3), of(7)));
        assert_eq!((stages.barrier, stages.read, stages.delete), (None, None, None));
        assert!(stages.is_executed && stages.reached == after(12));

        // An earlier copy of the proposal was applied after a later one had been proposed.
        let mut again = request_at(&log, started);
        again.was_applied(WriteTimes { offered: after(9), logged: after(5), executed: after(12) });
        let stages = again.stages;
        assert_eq!((stages.queue, stages.log, stages.apply), (of(9), of(0), of(3)));
    }

    #[test]
    fn a_read_that_waits_for_memory_is_queued_and_read_twice() {
        let log = SlowLog::new(Duration::ZERO);
        let started = Instant::now() - Duration::from_secs(3600);
        let after = |ms| started + Duration::from_millis(ms);
        let mut read = request_at(&log, started);
        read.was_read(ReadTimes { visible: after(1), started: after(3), ended: after(7) });
        read.continues();
        assert!(!read.stages.is_executed, "more follows than making the answer");
        read.was_queued();
        let waited = read.stages.reached - after(7);
        let queued_at = read.stages.reached;
        let later = |ms| queued_at + Duration::from_millis(ms);
        read.was_read(ReadTimes { visible: queued_at, started: later(1), ended: later(9) });
        let stages = read.stages;
        let of = |ms| Some(Duration::from_millis(ms));
        assert_eq!((stages.barrier, stages.read, stages.log), (of(1), of(4 + 8), None));
        assert_eq!(stages.queue, Some(Duration::from_millis(2 + 1) + waited));
        assert!(stages.is_executed);
    }
}
