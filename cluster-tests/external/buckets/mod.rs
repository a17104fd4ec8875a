//! Regions and backups in object storage.

mod backup;
mod faults;
mod fence;
mod health;
mod migration;
mod regions;
mod released;
mod states;
