//! Compares alerts, verdicts and predictions with the results of real pushes and pulls.

mod alerts;
mod predictions;
mod verdicts;
