//! The endpoints for regions and their nodes.
