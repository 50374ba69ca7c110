//! The abilities that a log of an earlier release lacks until it enables an [`UpgradeRule`].

use revoq_rows::{ReadError, Reader};

use super::is_enabled;
use crate::UpgradeRule;

macro_rules! abilities {
    ($($(#[$doc:meta])* $name:ident since $rule:ident;)*) => {$(
        $(#[$doc])*
        ///
        /// # Errors
        /// Fails if a row cannot be read.
        pub fn $name(reader: &dyn Reader) -> Result<bool, ReadError> {
            is_enabled(reader, UpgradeRule::$rule)
        }
    )*};
}

abilities! {
    /// Every replica applies quotas.
    has_quotas since Quotas;
    /// Every replica publishes events.
    has_events since Ordering;
    /// Messages that wait for an offline member of a shared subscription can be given to another member.
    reassigns_shared_messages since Ordering;
    /// Every replica applies batched purges and sweeps, indexes the queues to sweep, and stores the purge cursor.
    has_incremental_maintenance since IncrementalMaintenance;
}
