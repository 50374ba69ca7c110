//! The additions of format 3. `apply` omits them until the format is in use, because replicas of earlier releases
//! must write the same rows.

use revoq_credentials::Feature;
use revoq_rows::{ReadError, Reader};

use crate::format;

macro_rules! additions {
    ($($(#[$doc:meta])* $name:ident,)*) => {$(
        $(#[$doc])*
        pub(crate) fn $name(reader: &dyn Reader) -> Result<bool, ReadError> {
            format::is_in_use(reader, Feature::DurableRevocation)
        }
    )*};
}

additions! {
    /// Broker nodes evaluate whole authority paths, so they hold deleted authorities, and the revisions of
    /// authorities and registrations.
    has_authority_paths,
    /// Links, intermediates, overlaps and incomplete certificates are indexed, and linking has a queue.
    has_link_indexes,
    /// Compromised keys are recorded, and a revocation's reason can be raised to a compromise.
    tracks_compromises,
    /// Pruning archives denials and raises the horizon.
    has_horizon,
    /// Audit entries carry the records that a replay reads.
    has_audit_records,
    /// A device's certificates are read even beyond their limit.
    reads_excess_certificates,
}
