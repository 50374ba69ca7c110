//! Support for the rows and replicas of earlier releases.

mod format_3;
pub(super) mod migrations;
