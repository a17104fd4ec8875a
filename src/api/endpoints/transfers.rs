//! The endpoints for transfers and replication rules.
