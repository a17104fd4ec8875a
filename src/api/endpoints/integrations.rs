//! The endpoints for upstreams, webhooks and scanners.
