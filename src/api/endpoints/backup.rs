//! The endpoints for backups.
