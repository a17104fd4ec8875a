//! Routes for `import` and `export`: progress reports, replication rules, and the sync ledger, which
//! records the digest on which each tag and its remote counterpart last agreed.

pub mod reports;
pub mod rules;
pub mod sync;
