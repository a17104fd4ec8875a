//! Finds out beforehand how the policies affect the test images of `selftest` and drills. Their
//! repository is exempt only from a freeze of the whole registry.

use crate::api::endpoints::{GetPolicy, ListUsage, UsageQuery};
use crate::api::types::PolicyPreviewQuery;
use crate::cli::output;
use crate::client::{Client, Failure};
use crate::model::units;

pub(super) const REPOSITORY: &str = crate::model::policy::TEST_REPOSITORY;
/// A cursor from which a page of the usage includes [`REPOSITORY`].
const USAGE_CURSOR: &str = "roadstead-selftess";
/// The space for one test image.
const MIN_FREE_BYTES: u64 = 65 << 10;

/// How test images are pushed and pulled.
#[derive(Clone, Copy)]
pub(super) enum Naming {
    Tags,
    /// An immutable tag could never be deleted, and a quota may allow no more tags.
    Digests,
}

impl Naming {
    pub fn reference<'a>(self, tag: &'a str, digest: &'a str) -> &'a str {
        match self {
            Naming::Tags => tag,
            Naming::Digests => digest,
        }
    }
}

/// Prints a note for each policy that changes a step, and fails if one prevents pushes.
pub(super) async fn check(client: &Client) -> Result<Naming, Failure> {
    let note = |text: &str| output::eprint(&format!("note: {text}\n"));
    let request = GetPolicy {
        prefix: REPOSITORY.to_owned(),
        query: PolicyPreviewQuery::default(),
    };
    let policy = match client.send(request).await {
        Ok(policy) => policy,
        Err(failure) => {
            let reason = failure.message();
            note(&format!(
                "failed to read the policies, so test images get no tag, and a quota or pull policy may fail a step: {reason}"
            ));
            return Ok(Naming::Digests);
        }
    };
    let value = |key: &str| {
        let text = policy
            .effective
            .get(key)
            .map(|entry| entry.value.to_string());
        text.unwrap_or_default().trim_matches('"').to_owned()
    };
    if value("frozen") == "true" {
        return Err(Failure::refused(
            format!("{REPOSITORY} is frozen, so pushes cannot be tested"),
            format!("run `roadstead policy unset {REPOSITORY} frozen`"),
        ));
    }
    if let Ok(quota) = units::size(&value("quota")) {
        check_quota(client, quota).await?;
    }
    let findings = value("findings");
    let needs_scan = !["", "any"].contains(&findings.as_str()) && !findings.starts_with("warn");
    if needs_scan || value("unsigned") == "refuse" {
        note(
            "a pull policy blocks the test images for ordinary clients; this command reads them as an administrator, which the audit log records",
        );
    }
    for (key, unset) in [("immutable", "false"), ("quota-tags", "none")] {
        if !["", unset].contains(&value(key).as_str()) {
            note(&format!(
                "test images get no tag, because `{key}` applies to {REPOSITORY}"
            ));
            return Ok(Naming::Digests);
        }
    }
    Ok(Naming::Tags)
}

/// Fails if `quota`, or the rest of the repository's or the registry's quota, fits no test image.
async fn check_quota(client: &Client, quota: u64) -> Result<(), Failure> {
    let mut free = quota;
    for last in [None, Some(USAGE_CURSOR.to_owned())] {
        let query = UsageQuery {
            last,
            ..UsageQuery::default()
        };
        let usage = client.send(ListUsage { query }).await?;
        let rows = usage
            .prefixes
            .iter()
            .filter(|row| ["*", REPOSITORY].contains(&row.prefix.as_str()));
        let unused = rows.filter_map(|row| Some(row.quota_bytes?.saturating_sub(row.bytes)));
        free = unused.fold(free, u64::min);
    }
    if free >= MIN_FREE_BYTES {
        return Ok(());
    }
    Err(Failure::other(
        format!(
            "cannot push test images, because a quota leaves only {} for {REPOSITORY}",
            output::bytes(free)
        ),
        "nothing was changed; find the quota with `roadstead usage`, and raise it",
    ))
}
