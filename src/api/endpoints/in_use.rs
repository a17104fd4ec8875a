//! The endpoints for the reports of Kubernetes clusters.
