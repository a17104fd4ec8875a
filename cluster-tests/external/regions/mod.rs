//! Joining, losing and recovering regions, distant regions, and regions with several nodes.

mod distance;
pub mod joining;
mod leader_loss;
mod operator;
mod region_loss;
mod several_nodes;
