//! Tracks which kinds of operations have taken effect.
//!
//! The kinds are the variants that the decoders accept, so a new operation or step is missing until the workload
//! has it.

use std::any::type_name;
use std::collections::BTreeSet;

use minicbor::{Decode, Decoder, Encode};
use revoq_state::Operation;

const VARIANT_NUMBER_MAX: u32 = 4_095;

#[derive(Default)]
pub(super) struct KindCoverage {
    enums: BTreeSet<&'static str>,
    /// The name of an enum, and the `#[n(…)]` of its variant.
    pub(super) missing: BTreeSet<(&'static str, u32)>,
}

impl KindCoverage {
    pub(super) fn record(&mut self, operation: &Operation) {
        self.record_variant(operation);
        match operation {
            Operation::Bridge(change) => self.record_variant(&change.step),
            Operation::ClusterAuthority(step) => self.record_variant(step),
            Operation::Crl { step, .. } => self.record_variant(step.as_ref()),
            Operation::Expiry(step) => self.record_variant(step),
            Operation::ExternalKey(step) => self.record_variant(step),
            Operation::FenceNode { step, .. } => self.record_variant(step),
            Operation::Jwt { step, .. } => self.record_variant(step.as_ref()),
            Operation::Recovery(step) => self.record_variant(step),
            Operation::Renewal { command } => self.record_variant(command),
            Operation::RotateKey { step } => self.record_variant(step),
            Operation::SignIn { step } => self.record_variant(step),
            Operation::Sso(step) => self.record_variant(step),
            Operation::Subordinate(step) => self.record_variant(step),
            Operation::Transition { transition, .. } => self.record_variant(transition),
            Operation::Webhook(change) => self.record_variant(&change.step),
            _ => {}
        }
    }

    /// A variant is encoded as an array of its number and its fields.
    fn record_variant<T: Encode<()> + for<'a> Decode<'a, ()>>(&mut self, value: &T) {
        let name = type_name::<T>();
        if self.enums.insert(name) {
            let exists = |number: &u32| {
                let without_fields = revoq_rows::encode(&(*number, ()));
                !minicbor::decode::<T>(&without_fields).is_err_and(|error| error.is_unknown_variant())
            };
            self.missing.extend((0..=VARIANT_NUMBER_MAX).filter(exists).map(|number| (name, number)));
        }
        let encoded = revoq_rows::encode(value);
        let mut decoder = Decoder::new(&encoded);
        let number = decoder.array().and_then(|_| decoder.u32()).expect("the value is an enum");
        self.missing.remove(&(name, number));
    }
}

#[test]
fn a_kind_is_missing_until_it_is_recorded() {
    let mut coverage = KindCoverage::default();
    let migration = (type_name::<Operation>(), 300);
    coverage.record(&Operation::Repair {});
    assert!(coverage.missing.contains(&migration) && coverage.missing.len() > 50);
    coverage.record(&Operation::MigrateToFormat4 { has_unknown_brokers: false });
    assert!(!coverage.missing.contains(&migration));
}
