//! The schedule of a repeating import or export: a fixed interval or a cron expression.

use std::time::Duration;

use croner::Cron;
use jiff::Timestamp;
use jiff::tz::TimeZone;

use crate::cli::output;
use crate::transfer::parse_cron;

const TIME_FORMAT: &str = "%Y-%m-%d %H:%M:%S UTC";

#[derive(Debug, clap::Args)]
#[group(multiple = false)]
pub struct Schedule {
    /// Repeat until stopped, waiting this long between runs, for example 5m
    #[arg(long, value_parser = crate::model::units::duration, value_name = "TIME")]
    pub(super) every: Option<Duration>,
    /// Repeat until stopped, on this cron schedule (UTC), for example '30 2 * * *'. An optional leading field
    /// sets the seconds
    #[arg(long, value_parser = parse_cron, value_name = "SCHEDULE")]
    cron: Option<Box<Cron>>,
}

impl Schedule {
    pub fn repeats(&self) -> bool {
        self.every.is_some() || self.cron.is_some()
    }

    /// Returns the time of the first run: the next cron occurrence, or now.
    pub fn first_run(&self) -> Option<Timestamp> {
        match self.cron {
            Some(_) => self.next_run_after(Timestamp::now()),
            None => Some(Timestamp::now()),
        }
    }

    /// Returns the time of the run after one that ended at `ended`, or `None` if there is none.
    /// Cron occurrences that passed during the run are skipped.
    pub fn next_run_after(&self, ended: Timestamp) -> Option<Timestamp> {
        match &self.cron {
            Some(cron) => {
                let next =
                    cron.find_next_occurrence(&ended.to_zoned_datetime(TimeZone::UTC), false);
                Some(next.ok()?.timestamp())
            }
            None => ended.checked_add(self.every?).ok(),
        }
    }

    /// Returns the seconds until the next cron occurrence, or `None` without a cron schedule.
    pub fn seconds_to_next_occurrence(&self) -> Option<u64> {
        let now = Timestamp::now();
        let next = self.cron.as_ref().and(self.next_run_after(now))?;
        u64::try_from(next.duration_since(now).as_secs()).ok()
    }

    /// Sleeps until `until`. For a cron schedule, first prints that time to stderr, because the
    /// command would otherwise appear to hang.
    pub async fn wait(&self, name: &str, until: Timestamp) {
        if self.cron.is_some() {
            output::eprint(&format!(
                "{name}: next run at {}\n",
                until.strftime(TIME_FORMAT)
            ));
        }
        let remaining = until.duration_since(Timestamp::now());
        tokio::time::sleep(remaining.try_into().unwrap_or_default()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_harbor_and_regsync_cron_syntax() {
        let friday = "2026-12-25T10:07:00.5Z".parse().unwrap();
        for (text, next) in [
            ("30 2 * * *", "2026-12-26 02:30:00 UTC"),
            ("0 0 0 * * 0", "2026-12-27 00:00:00 UTC"),
            ("0 0/15 * * * ?", "2026-12-25 10:15:00 UTC"),
            ("0 7 10 * * *", "2026-12-26 10:07:00 UTC"),
            ("0 0 6 1 * MON", "2026-12-28 06:00:00 UTC"),
            ("@hourly", "2026-12-25 11:00:00 UTC"),
        ] {
            let (every, cron) = (None, Some(parse_cron(text).unwrap()));
            let actual = Schedule { every, cron }.next_run_after(friday);
            assert_eq!(
                actual.unwrap().strftime(TIME_FORMAT).to_string(),
                next,
                "{text}"
            );
        }
        for invalid in ["", "nightly", "61 * * * *", "0 0 30 2 *"] {
            assert!(parse_cron(invalid).is_err(), "{invalid}");
        }
    }
}
