//! [`Tuning`], the timers and limits that tests override with `ROADSTEAD_TEST__*` variables.
//!
//! A node parses the variables once, when it starts. Its components read the result from
//! `Metadata::tuning` or receive it as an argument. `docs/development/test-overrides.md` lists the
//! variables.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use crate::util::{cache, clock, durability};

const PREFIX: &str = "ROADSTEAD_TEST__";
const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(24 * 3600);
const DAY_MS: u64 = 24 * 3600 * 1000;
const MIN_GC_INTERVAL: Duration = Duration::from_millis(500);
const MAX_GC_INTERVAL: Duration = Duration::from_secs(600);

/// The timers and limits of one node. The defaults are the production values.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Tuning {
    /// How often the leader appends a `Tick` entry, which advances the replicated clock (log time).
    pub tick_interval: Duration,
    /// The number of new log entries that triggers a snapshot. The log must also have grown by the
    /// size of the last snapshot, which keeps the cost per entry constant.
    pub snapshot_entries: u64,
    /// Replaces the minimum election timeout of `raft.profile`. The other Raft timers follow it.
    pub election_timeout: Option<Duration>,
    /// The time that peers get to respond to a blob lookup, unless their round trips are slower.
    pub min_lookup_timeout: Duration,
    /// How long the preferred region's voter must be healthy before leadership moves there.
    pub prefer_after: Duration,
    /// Replaces the longest silence of a voter that may still receive leadership.
    pub successor_timeout: Option<Duration>,
    /// How long a node must be unreachable or stalled before it is marked as gone.
    pub down_after: Duration,
    /// How long a node must be unreachable or stalled before failover. Longer than a normal restart.
    pub failover_delay: Duration,
    /// How long a standby waits after a failover before it stores blobs. Exceeds the longest delete
    /// request of an earlier release, which holds no lease on the bucket.
    pub takeover_delay: Duration,
    /// The lease on a bucket prefix, for which a node watches a marker before it claims the prefix.
    pub bucket_lease: Duration,
    /// Whether background replication and the repair of corrupt replicas are enabled.
    pub is_repair_enabled: bool,
    /// A node that is silent for this long is out of contact. A blob with only one replica in
    /// contact gets an extra one.
    pub contact_timeout: Duration,
    /// The average time between blob inventories, and the time between the full passes of a job.
    pub inventory_interval: Duration,
    /// How long a receipt is valid, in log time.
    pub receipt_ttl_ms: u64,
    /// The lower bound on how long log time may stall before a node stops issuing receipts.
    pub min_stall_limit: Duration,
    /// How long a file is kept after its arrival and after it loses its last reference, in log
    /// time. The lifetime of links scales with it.
    pub gc_grace_ms: u64,
    /// Replaces the interval that [`Self::gc_interval`] derives from the grace period.
    gc_interval: Option<Duration>,
    /// The length of a day for the `untagged` and `bin` policies, in log time, and for announcing expiries.
    pub day_ms: u64,
    /// The length of a minute for the slow checks of the status: the scan for expiries, the test of
    /// new connections, and the time for which rejected logins count.
    pub status_minute: Duration,
    /// The interval of the retention jobs, and the delay before they apply a changed rule.
    pub retention_interval: Duration,
    /// Replaces the configured cache limit. The host's free disk space is then ignored.
    pub cache_bytes: Option<u64>,
    /// The number of rows in the table of pull records, and in that of refused requests.
    pub max_pull_records: usize,
    /// The interval between checks for cached blob copies to evict.
    pub blob_eviction_interval: Duration,
    /// The interval between evictions of images from the pull-through cache.
    pub image_eviction_interval: Duration,
    /// The interval between refreshes of upstream pins.
    pub pin_refresh_interval: Duration,
    /// The interval between scans for incomplete cached images.
    pub completion_interval: Duration,
    /// How long a node waits for the arbiter of upstream fetches before it fetches an item itself.
    pub claim_timeout: Duration,
    /// How often a scanner's reachability and database version are checked.
    pub scanner_probe_interval: Duration,
    /// The average time between the starts of two integrity checks.
    pub scrub_interval: Duration,
    /// How long a quarantined file is kept.
    pub quarantine_retention: Duration,
    /// The lifetime of a node certificate that the cluster's CA issues.
    pub cert_lifetime: Duration,
    /// Replaces the requested lifetime of a join token.
    pub join_token_lifetime_ms: Option<u64>,
    /// A push to this tag fails in the state machine.
    pub fail_apply_tag: Option<String>,
    /// A push to this tag panics in the state machine.
    pub panic_apply_tag: Option<String>,
    /// The background loops that panic once, when they start.
    pub panicking_loops: Vec<String>,
    /// The directory that replaces `arbiter.store`.
    pub arbiter_directory: Option<PathBuf>,
    /// An offset that is added to the wall clock of the whole process.
    clock_ahead_ms: Option<u64>,
    /// Replaces the disk space reserve of every volume that the process writes to.
    reserve_bytes: Option<u64>,
    /// Limits the entries of the process's caches.
    table_entries: Option<usize>,
    /// The variables that were applied, without their prefix.
    applied: BTreeSet<String>,
}

impl Default for Tuning {
    fn default() -> Tuning {
        Tuning {
            tick_interval: Duration::from_secs(10),
            snapshot_entries: 20_000,
            election_timeout: None,
            min_lookup_timeout: Duration::from_millis(300),
            prefer_after: Duration::from_secs(60),
            successor_timeout: None,
            down_after: Duration::from_secs(30 * 60),
            failover_delay: Duration::from_secs(10),
            takeover_delay: Duration::from_secs(30),
            bucket_lease: Duration::from_secs(30),
            is_repair_enabled: true,
            contact_timeout: Duration::from_secs(60),
            inventory_interval: DAY,
            receipt_ttl_ms: 15 * 60 * 1000,
            min_stall_limit: Duration::from_secs(60),
            gc_grace_ms: DAY_MS,
            gc_interval: None,
            day_ms: DAY_MS,
            status_minute: Duration::from_secs(60),
            retention_interval: HOUR,
            cache_bytes: None,
            max_pull_records: 100_000,
            blob_eviction_interval: Duration::from_secs(60),
            image_eviction_interval: HOUR,
            pin_refresh_interval: Duration::from_secs(60),
            completion_interval: Duration::from_secs(3),
            claim_timeout: Duration::from_millis(500),
            scanner_probe_interval: Duration::from_secs(60),
            scrub_interval: 14 * DAY,
            quarantine_retention: 30 * DAY,
            cert_lifetime: 365 * DAY,
            join_token_lifetime_ms: None,
            fail_apply_tag: None,
            panic_apply_tag: None,
            panicking_loops: Vec::new(),
            arbiter_directory: None,
            clock_ahead_ms: None,
            reserve_bytes: None,
            table_entries: None,
            applied: BTreeSet::new(),
        }
    }
}

impl Tuning {
    /// Parses the environment, and applies the values that affect the whole process: the clock
    /// offset, the disk space reserve and the size of caches.
    pub fn load() -> Tuning {
        let tuning = Tuning::parse(std::env::vars_os());
        if let Some(offset_ms) = tuning.clock_ahead_ms {
            clock::set_wall_offset(offset_ms);
        }
        if let Some(bytes) = tuning.reserve_bytes {
            durability::set_reserve(bytes);
        }
        if let Some(entries) = tuning.table_entries {
            cache::limit_capacity(entries);
        }
        tuning
    }

    /// Applies the test overrides among `variables` to the defaults, and logs those that it ignores.
    fn parse(variables: impl Iterator<Item = (OsString, OsString)>) -> Tuning {
        let mut tuning = Tuning::default();
        for (variable, value) in variables {
            let (variable, value) = (variable.to_string_lossy(), value.to_string_lossy());
            let Some(name) = variable.strip_prefix(PREFIX) else {
                continue;
            };
            if tuning.set(name, &value).is_some() {
                tuning.applied.insert(name.to_owned());
            } else {
                tracing::warn!(%variable, "ignoring a test override with an unknown name or an invalid value");
            }
        }
        tuning
    }

    /// Applies one override. Returns `None` if the name is unknown or the value is invalid.
    fn set(&mut self, name: &str, value: &str) -> Option<()> {
        match name {
            "REPAIR" if value == "off" => self.is_repair_enabled = false,
            "FAIL_APPLY_TAG" => self.fail_apply_tag = Some(value.to_owned()),
            "PANIC_APPLY_TAG" => self.panic_apply_tag = Some(value.to_owned()),
            "PANIC_LOOPS" => self.panicking_loops = value.split(',').map(str::to_owned).collect(),
            "ARBITER_DIRECTORY" if !value.is_empty() => self.arbiter_directory = Some(value.into()),
            _ => return self.set_number(name, value.parse().ok()?),
        }
        Some(())
    }

    fn set_number(&mut self, name: &str, number: u64) -> Option<()> {
        let (millis, seconds) = (Duration::from_millis(number), Duration::from_secs(number));
        let seconds_as_ms = number.checked_mul(1000);
        match name {
            "TICK" if number > 0 => self.tick_interval = millis,
            "SNAPSHOT_ENTRIES" if number > 0 => self.snapshot_entries = number,
            "ELECTION_TIMEOUT" if number > 0 => self.election_timeout = Some(millis),
            "LOOKUP_TIMEOUT" => self.min_lookup_timeout = millis,
            "PREFER_AFTER" if number > 0 => self.prefer_after = millis,
            "SUCCESSOR_TIMEOUT" => self.successor_timeout = Some(millis),
            "DOWN_AFTER" => self.down_after = millis,
            "TAKE_OVER_AFTER" => self.failover_delay = millis,
            "SETTLE_AFTER_TAKE_OVER" => self.takeover_delay = millis,
            "BUCKET_LEASE" => self.bucket_lease = millis,
            "COPY_AFTER" => self.contact_timeout = millis,
            "COMPARE_EVERY" => self.inventory_interval = millis,
            "RECEIPT_TTL" => self.receipt_ttl_ms = seconds_as_ms?,
            "UNSEEN_LEAST" => self.min_stall_limit = millis,
            "GC_GRACE" => self.gc_grace_ms = seconds_as_ms?,
            "GC_EVERY" => self.gc_interval = Some(millis),
            "DAY" => (self.day_ms, self.retention_interval) = (number, millis),
            "STATUS_MINUTE" if number > 0 => self.status_minute = millis,
            "CACHE_BYTES" => self.cache_bytes = Some(number),
            "PULL_RECORDS" => self.max_pull_records = number.try_into().ok()?,
            "TABLE_ENTRIES" if number > 0 => self.table_entries = Some(number.try_into().ok()?),
            "EVICT_EVERY" => {
                self.blob_eviction_interval = millis;
                self.image_eviction_interval = millis;
            }
            "PINS_EVERY" => self.pin_refresh_interval = millis,
            "COMPLETION_INTERVAL" if number > 0 => self.completion_interval = millis,
            "CLAIM_TIMEOUT" => self.claim_timeout = millis,
            "SCANNERS_EVERY" => self.scanner_probe_interval = millis,
            "SCRUB_EVERY" => self.scrub_interval = millis,
            "QUARANTINE_SECONDS" => self.quarantine_retention = seconds,
            "CERT_SECONDS" => self.cert_lifetime = seconds,
            "JOIN_TOKEN_SECONDS" => self.join_token_lifetime_ms = Some(seconds_as_ms?),
            "CLOCK_AHEAD" => self.clock_ahead_ms = Some(seconds_as_ms?),
            "RESERVE" => self.reserve_bytes = Some(number),
            _ => return None,
        }
        Some(())
    }

    /// Stops reporting the arbiter's directory as an override. A `dev` cluster has no other store.
    pub fn allow_arbiter_directory(&mut self) {
        self.applied.remove("ARBITER_DIRECTORY");
    }

    /// Returns the time between two garbage collection passes.
    pub fn gc_interval(&self) -> Duration {
        let scaled = Duration::from_millis(self.gc_grace_ms / 24);
        self.gc_interval
            .unwrap_or(scaled.clamp(MIN_GC_INTERVAL, MAX_GC_INTERVAL))
    }

    /// Returns the sorted names of the variables that the node obeys. A node without a bucket has
    /// no lease on one.
    pub fn overrides(&self, has_bucket: bool) -> Vec<String> {
        let names = self.applied.iter();
        let names = names.filter(|name| has_bucket || *name != "BUCKET_LEASE");
        names.map(|name| format!("{PREFIX}{name}")).collect()
    }

    /// Logs a warning that names the variables that the node obeys, if there are any.
    pub fn log_overrides(&self, has_bucket: bool) {
        let variables = self.overrides(has_bucket).join(", ");
        if !variables.is_empty() {
            tracing::warn!(%variables, "this node obeys test overrides, which are unsafe in production; unset the variables and restart the node");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(overrides: &[(&str, &str)]) -> Tuning {
        let variables = overrides.iter();
        Tuning::parse(
            variables.map(|(name, value)| (format!("{PREFIX}{name}").into(), value.into())),
        )
    }

    #[test]
    fn every_documented_variable_has_an_effect() {
        let page = include_str!("../../docs/development/test-overrides.md");
        let rows = page.lines();
        let rows = rows.filter_map(|line| line.strip_prefix("| `")?.strip_prefix(PREFIX));
        let names: Vec<&str> = rows.filter_map(|row| row.split('`').next()).collect();
        assert!(!names.is_empty());
        for name in names {
            let mut tuning = parse(&[(name, if name == "REPAIR" { "off" } else { "7" })]);
            assert_eq!(tuning.overrides(true), [format!("{PREFIX}{name}")]);
            tuning.applied.clear();
            assert_ne!(tuning, Tuning::default(), "{name}");
        }
    }

    #[test]
    fn values_are_converted_from_their_units() {
        let tuning = parse(&[("TICK", "200"), ("CERT_SECONDS", "15"), ("GC_GRACE", "48")]);
        assert_eq!(tuning.tick_interval, Duration::from_millis(200));
        assert_eq!(tuning.cert_lifetime, Duration::from_secs(15));
        assert_eq!(tuning.gc_grace_ms, 48_000);
        assert_eq!(tuning.gc_interval(), Duration::from_secs(2));
        assert_eq!(parse(&[("GC_EVERY", "3600000")]).gc_interval(), HOUR);
    }

    #[test]
    fn unknown_names_and_invalid_values_are_ignored() {
        let tuning = parse(&[
            ("UNKNOWN", "1"),
            ("TICK", "0"),
            ("DAY", "1s"),
            ("RESERVE", ""),
            ("REPAIR", "on"),
            ("GC_GRACE", &u64::MAX.to_string()),
        ]);
        assert_eq!(tuning, Tuning::default());
        let unprefixed = std::iter::once(("TICK".into(), "1".into()));
        assert_eq!(Tuning::parse(unprefixed), Tuning::default());
    }

    #[test]
    fn bucket_lease_is_reported_only_with_a_bucket() {
        let tuning = parse(&[("TICK", "200"), ("BUCKET_LEASE", "3000")]);
        assert_eq!(tuning.overrides(false), ["ROADSTEAD_TEST__TICK"]);
        assert_eq!(
            tuning.overrides(true),
            ["ROADSTEAD_TEST__BUCKET_LEASE", "ROADSTEAD_TEST__TICK"]
        );
    }
}
