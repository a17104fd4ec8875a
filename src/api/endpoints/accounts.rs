//! The endpoints for accounts, groups, sessions, identity providers and the audit log.
