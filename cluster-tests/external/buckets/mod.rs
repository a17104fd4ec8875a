//! Regions, backups and arbiters in object storage.

mod arbiter;
mod backup;
mod faults;
mod fence;
mod health;
mod migration;
mod regions;
mod released;
mod states;
