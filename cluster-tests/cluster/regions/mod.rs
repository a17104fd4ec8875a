//! Adding, removing, losing and recovering regions.

mod arbiter;
mod arbiter_changes;
mod arbiter_recovery;
mod declared;
mod distant;
mod drill_images;
mod drill_schedule;
mod drills;
mod first_fill;
mod lost_blobs;
mod membership;
mod membership_churn;
mod operator;
mod recover;
mod region_loss;
mod rollouts;
