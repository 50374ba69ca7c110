//! Validity periods.

use revoq_credentials::Millis;
use revoq_credentials::expiry::Validity;

use crate::v1;

impl From<Validity> for v1::ValidityPeriod {
    fn from(validity: Validity) -> v1::ValidityPeriod {
        v1::ValidityPeriod { not_before_ms: validity.not_before.0, not_after_ms: validity.not_after.0 }
    }
}

impl From<v1::ValidityPeriod> for Validity {
    fn from(wire: v1::ValidityPeriod) -> Validity {
        Validity { not_before: Millis(wire.not_before_ms), not_after: Millis(wire.not_after_ms) }
    }
}
