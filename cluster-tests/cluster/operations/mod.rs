//! Operating a cluster: status commands, backups, logs, metrics, traces, jobs and webhooks.

mod apply;
mod backup;
mod conditions;
mod default_cluster;
mod dev_command;
mod docs;
mod health;
mod jobs;
mod loops;
mod metrics;
mod mistaken_names;
mod observed;
mod operator;
mod public_prefixes;
pub mod queries;
mod request_log;
mod risky_changes;
mod taken_names;
mod traces;
mod webhooks;
