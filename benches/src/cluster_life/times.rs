//! Percentiles of measured durations.

use std::time::Duration;

/// Durations in ascending order, at least one. They are displayed as their median and range.
pub struct Times(Vec<Duration>);

impl Times {
    /// The smallest duration that `percent` of all do not exceed.
    pub fn percentile(&self, percent: usize) -> Duration {
        self.0[(self.0.len() * percent).div_ceil(100).saturating_sub(1)]
    }
}

impl FromIterator<Duration> for Times {
    fn from_iter<I: IntoIterator<Item = Duration>>(times: I) -> Times {
        let mut times = Vec::from_iter(times);
        times.sort();
        Times(times)
    }
}

impl std::fmt::Display for Times {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let [least, median, most] = [0, 50, 100].map(|percent| self.percentile(percent).as_millis());
        write!(f, "{median} ms ({least} to {most})")
    }
}
