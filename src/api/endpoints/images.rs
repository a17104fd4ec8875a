//! The endpoints for repositories, tags and images.
