//! Finds the conditions that follow from the replicated state alone, with one file for each subject.

mod admission;
mod deletion;
mod integrations;
mod list;
mod placement;

pub(super) use list::conditions;
