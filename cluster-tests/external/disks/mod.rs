//! Full disks, power loss and disk failure.

mod disk_pressure;
mod full_disk;
mod pass_through;
mod power;
