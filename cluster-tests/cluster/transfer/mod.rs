//! Imports and exports between Roadstead clusters and mock registries.

mod accounts;
mod attachments;
mod changeover;
mod ecr;
mod harbor;
mod hosted_lists;
mod in_flight;
mod link;
mod progress;
mod quay;
mod rules;
mod selection;
