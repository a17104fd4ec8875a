//! Converts account kinds, expirations and grants between their API and stored forms.

use crate::api::admin::call::{ApiError, Caller};
use crate::api::types;
use crate::api::types::{AllowedChanges, GrantOf};
use crate::model::access::Grant;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::AccountKind;

pub const HINT: &str = "run the command with `--help` for valid values and examples";
/// A longer lifetime is rejected as a likely mistake.
const MAX_LIFETIME_SECONDS: u64 = 20 * 366 * 24 * 3600;

pub fn invalid(message: impl ToString) -> ApiError {
    ApiError::invalid(message, HINT)
}

/// Returns the API name of an account kind. `token` is a robot account, and `key` an access key.
pub fn kind_name(kind: AccountKind) -> &'static str {
    match kind {
        AccountKind::User => "user",
        AccountKind::Token => "token",
        AccountKind::Key => "key",
        AccountKind::Ci => "ci",
        AccountKind::Unspecified => "unknown",
    }
}

pub fn parse_kind(text: &str) -> Result<AccountKind, ApiError> {
    use AccountKind::{Ci, Key, Token, User};
    let mut kinds = [User, Token, Key, Ci].into_iter();
    kinds.find(|kind| kind_name(*kind) == text).ok_or_else(|| {
        invalid(format!(
            "`kind` must be user, token, key or ci, not {text:?}"
        ))
    })
}

/// Converts a lifetime to an expiration time in Unix milliseconds. `None` gives 0, meaning never.
pub fn expiration_ms(seconds: Option<u64>, now_ms: u64) -> Result<u64, ApiError> {
    match seconds {
        None => Ok(0),
        Some(seconds) if (1..=MAX_LIFETIME_SECONDS).contains(&seconds) => {
            Ok(now_ms + seconds * 1000)
        }
        Some(_) => Err(invalid(
            "the expiration must be between 1 second and 20 years; omit it for no expiration",
        )),
    }
}

/// Parses a requested grant, such as `team/*:pull,push`, with its optional lifetime.
pub fn parse_grant(request: &GrantOf, now_ms: u64) -> Result<Grant, ApiError> {
    let mut grant: Grant = request.grant.parse().map_err(invalid)?;
    grant.expires_at_ms = expiration_ms(request.expires_in_seconds, now_ms)?;
    Ok(grant)
}

pub fn parse_grants(requests: &[GrantOf], now_ms: u64) -> Result<Vec<Grant>, ApiError> {
    let parse = |request| parse_grant(request, now_ms);
    requests.iter().map(parse).collect()
}

/// Returns what the caller may change about an account or group that has the visible `grants`.
pub(super) fn allowed_changes(
    caller: &Caller,
    grants: &[pb::GrantRecord],
    manage: bool,
    accepts_grants: bool,
) -> AllowedChanges {
    let administered = grants
        .iter()
        .filter(|grant| caller.is_admin_of_grant(grant));
    let revoke = Vec::from_iter(administered.map(|grant| grant.pattern.clone()));
    AllowedChanges {
        manage,
        edit: if accepts_grants {
            revoke.clone()
        } else {
            Vec::new()
        },
        revoke,
    }
}

/// Converts stored grants to their API form, and skips any that do not parse.
pub fn describe_grants(records: &[pb::GrantRecord]) -> Vec<types::Grant> {
    let describe = |record: &pb::GrantRecord| {
        let grant = Grant::try_from(record).ok()?;
        let rights = grant.rights.to_string();
        Some(types::Grant {
            pattern: grant.pattern.to_string(),
            rights: rights.split(',').map(str::to_owned).collect(),
            expires_at_ms: (grant.expires_at_ms != 0).then_some(grant.expires_at_ms),
        })
    };
    records.iter().filter_map(describe).collect()
}
