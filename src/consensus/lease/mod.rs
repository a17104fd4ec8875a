//! The bookkeeping of read leases, which let a node serve consistent reads without contacting the
//! leader (A9). Each node holds a lease, the leader grants them, and a new leader must respect the
//! leases that it inherits.

pub(super) mod coverage;
pub(super) mod downtime;
pub(super) mod grantor;
pub(super) mod holder;
pub(super) mod inherited;
pub(super) mod votes;
