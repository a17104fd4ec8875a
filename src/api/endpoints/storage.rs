//! The endpoints for garbage collection, scrubbing and verification.
