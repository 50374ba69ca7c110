//! Keeps fences correct although an earlier release may have lost track of broker nodes.

pub(crate) mod older_leader;
pub(super) mod removals;
