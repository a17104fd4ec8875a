//! Lists the repositories that a principal may pull. The cost depends on what the principal can
//! see, not on the size of the registry.

use std::collections::BTreeSet;
use std::io;

use crate::db::decode::invalid;
use crate::db::kv::paging::paged;
use crate::model::access::{Pattern, Principal, Rights};
use crate::model::oci::RepositoryName;
use crate::state::query::view::View;

/// Returns the name ranges that a pattern covers. The flag is true for a name prefix and false for
/// an exact name.
fn ranges(pattern: &Pattern) -> Vec<(String, bool)> {
    match pattern {
        Pattern::All => vec![(String::new(), true)],
        Pattern::Only(name) => vec![(name.to_string(), false)],
        Pattern::Under(name) => vec![(name.to_string(), false), (format!("{name}/"), true)],
    }
}

impl View {
    /// Returns a page of the repositories that the principal may pull, in byte order.
    pub(crate) fn repositories_seen_by(
        &self,
        principal: &Principal,
        after: Option<&str>,
        limit: usize,
        now_ms: u64,
    ) -> io::Result<Vec<String>> {
        if principal.is_unrestricted() {
            return self.repositories(after, limit);
        }
        let after = after.unwrap_or_default();
        let token_scopes = principal.scopes.as_ref();
        // A token's scopes cover single repositories, so one with the catalog scope is evaluated
        // with its account's permissions instead.
        let principal = match token_scopes {
            Some(scopes) if scopes.iter().any(|scope| scope.is_catalog()) => {
                Principal::new(principal.who.clone())
            }
            _ => principal.clone(),
        };
        let may_see = |name: &RepositoryName| -> io::Result<bool> {
            Ok(self.rights(&principal, name, now_ms)?.has(Rights::PULL))
        };
        let mut found = BTreeSet::new();
        for pattern in self.may_pull_under(&principal, now_ms)? {
            for (start, is_prefix) in ranges(&pattern) {
                let mut taken = 0;
                let mut cursor = after.to_owned();
                if cursor < start {
                    // Skip ahead to the range. Pages exclude their cursor, so check it here.
                    let exact_name = start.parse::<RepositoryName>().ok();
                    if let Some(name) = exact_name
                        && !is_prefix
                        && self.has_repository(&name)?
                        && may_see(&name)?
                    {
                        found.insert(name.to_string());
                    }
                    cursor.clone_from(&start);
                }
                if !is_prefix {
                    continue;
                }
                let page = |last: Option<&String>, limit| {
                    self.repositories(Some(last.unwrap_or(&cursor)), limit)
                };
                for name in paged(page) {
                    let name = name?;
                    if taken == limit || !name.starts_with(&start) {
                        break;
                    }
                    if may_see(&name.parse().map_err(invalid)?)? {
                        found.insert(name);
                        taken += 1;
                    }
                }
            }
        }
        Ok(found.into_iter().take(limit).collect())
    }
}
