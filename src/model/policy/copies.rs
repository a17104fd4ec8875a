//! The values of the `copies` key: a number of regions, or `all`.
//!
//! `all` means every data region that may store the blob. Only three of those replicas are needed
//! for durability. A blob that has them and lacks a further one is *behind*, not under-replicated.

/// Stands for `copies=all` wherever a replica count is stored. No policy accepts it as a number.
pub(crate) const ALL_COPIES: u32 = 255;

/// The number of replicas below which a blob with `copies=all` is under-replicated.
pub(crate) const DURABLE_COPIES: u32 = 3;

/// The fewest replicas that a removal leaves of a blob with `copies=all`. A cluster of three regions
/// keeps as many, so a further region that is behind blocks no removal.
pub(crate) const COPIES_AFTER_REMOVAL: u32 = DURABLE_COPIES - 1;

/// Returns the number of replicas below which a blob with this `copies` value is under-replicated.
pub(crate) fn required_copies(copies: u32) -> u32 {
    match copies {
        ALL_COPIES => DURABLE_COPIES,
        number => number,
    }
}

/// Formats a `copies` value as a policy sets it.
pub(crate) fn format_copies(copies: u32) -> String {
    match copies {
        ALL_COPIES => "all".to_owned(),
        number => number.to_string(),
    }
}
