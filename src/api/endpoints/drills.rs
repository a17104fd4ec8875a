//! The endpoints for drills and maintenance.
