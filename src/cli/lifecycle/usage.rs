//! `roadstead usage`: shows storage and quota usage by repository prefix.

use crate::api::endpoints::{ListUsage, UsageQuery};
use crate::api::types::{PrefixUsage, Usage};
use crate::cli::output;
use crate::cli::output::Format;
use crate::client::{Client, Failure};
use crate::model::policy::Prefix;

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  roadstead usage\n  roadstead usage team --all")]
pub struct Args {
    /// Repository prefix, for example team [default: all repositories]
    prefix: Option<String>,
    /// Show all nested prefixes and individual repositories
    #[arg(long)]
    all: bool,
}

pub async fn run(args: Args, client: Client, format: Format) -> Result<(), Failure> {
    let page_after = |last| {
        let query = UsageQuery {
            last,
            ..Default::default()
        };
        client.send(ListUsage { query })
    };
    let mut usage = page_after(None).await?;
    while usage.last.is_some() {
        let page = page_after(usage.last).await?;
        usage.prefixes.extend(page.prefixes);
        usage.untagged.extend(page.untagged);
        usage.last = page.last;
    }
    let prefix = &Prefix::normalize(args.prefix.unwrap_or_default());
    // Without `--all`, show only the prefix and its direct children. At the top level, also show
    // every nested prefix that has a quota.
    let is_shown = |row: &PrefixUsage| {
        let name = row.prefix.as_str();
        match name.strip_prefix(prefix.as_str()) {
            None => false,
            Some("") => true,
            Some(rest) if prefix.is_empty() => args.all || !rest.contains('/') || row.has_quota(),
            Some(rest) => rest.starts_with('/') && (args.all || !rest[1..].contains('/')),
        }
    };
    usage.prefixes.retain(is_shown);
    usage
        .prefixes
        .sort_by_key(|row| std::cmp::Reverse(row.bytes));
    usage.untagged = usage
        .prefixes
        .iter()
        .filter_map(|row| usage.untagged.remove_entry(&row.prefix))
        .collect();
    format.show(&usage, render)
}

impl PrefixUsage {
    fn has_quota(&self) -> bool {
        self.quota_bytes.is_some() || self.quota_tags.is_some()
    }
}

/// Formats `used`, along with the quota and the percentage used if there is a quota.
fn format_usage(used: u64, quota: Option<u64>, format_value: fn(u64) -> String) -> String {
    match quota {
        None => format_value(used),
        Some(quota) => {
            let percent = used.saturating_mul(100) / quota.max(1);
            format!(
                "{} of {} ({percent} %)",
                format_value(used),
                format_value(quota)
            )
        }
    }
}

fn render(usage: &Usage) -> String {
    let row = |row: &PrefixUsage| {
        vec![
            row.prefix.clone(),
            format_usage(row.bytes, row.quota_bytes, output::bytes),
            format_usage(row.tags, row.quota_tags, |tags| tags.to_string()),
            row.blobs.to_string(),
            match usage.untagged.get(&row.prefix) {
                None => "not measured".to_owned(),
                Some(it) if it.images == 0 => "0".to_owned(),
                Some(it) => format!("{} ({})", it.images, output::bytes(it.bytes)),
            },
        ]
    };
    let rows = usage.prefixes.iter().map(row).collect();
    let notice = if usage.is_counting {
        "\ntotals are incomplete: data from before the last upgrade is still being counted\n"
    } else {
        ""
    };
    output::table(&["PREFIX", "SIZE", "TAGS", "BLOBS", "UNTAGGED"], rows) + notice
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shows_percentage_of_quota() {
        assert_eq!(
            format_usage(512 << 20, Some(1 << 30), output::bytes),
            "512 MiB of 1.0 GiB (50 %)"
        );
        assert_eq!(format_usage(7, None, |tags| tags.to_string()), "7");
    }
}
