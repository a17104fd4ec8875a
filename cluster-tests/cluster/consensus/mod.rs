//! Raft under failure: elections, restarts, snapshots, store corruption and read consistency.

mod catch_up;
mod damage_matrix;
mod freshness;
mod halted;
mod leader_loss;
mod log_growth;
mod misses;
mod restart;
mod self_repair;
mod store_corruption;
mod tag_reads;
