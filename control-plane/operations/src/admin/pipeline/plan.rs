//! The commands of a change.

use std::sync::Arc;

use revoq_credentials::{Fingerprint, Millis, Outcome, Refusal, Selector, TenantName};
use revoq_replica::Error;
use revoq_state::Operation;

/// One command of a plan.
#[derive(Clone)]
pub(crate) struct Part {
    pub(crate) operation: Operation,
    /// The digest of what the plan has read for this part. See [`revoq_state::Command::condition`].
    pub(crate) condition: Option<Fingerprint>,
}

impl Part {
    /// Whether it can reach renewed certificates, which only a rehearsal counts.
    pub(super) fn concerns_ca(&self) -> bool {
        matches!(
            self.operation,
            Operation::Transition { selector: Selector::Authority { .. }, .. }
                | Operation::RevokeSerial { .. }
        )
    }
}

impl From<Operation> for Part {
    fn from(operation: Operation) -> Part {
        Part { operation, condition: None }
    }
}

/// The parts of a change, in order. They are built when they are needed, because a change can select a million devices.
#[derive(Clone)]
pub(crate) struct Plan {
    len: usize,
    part: Arc<dyn Fn(usize) -> Part + Send + Sync>,
    /// The number of leading parts that only prepare the others. They are not counted, and may be in effect already.
    preparations: usize,
    /// Whether `revocation_threshold` applies.
    pub(super) is_permanent: bool,
    /// Whether the caller has confirmed what the conditions of the parts stand for.
    pub(super) is_confirmed: bool,
    /// When a replayed transition first took effect.
    pub(super) original_time: Option<Millis>,
}

impl Plan {
    pub(crate) fn of(parts: impl IntoIterator<Item = impl Into<Part>>) -> Plan {
        let parts: Vec<Part> = parts.into_iter().map(Into::into).collect();
        Plan::new(parts.len(), Arc::new(move |index| parts[index].clone()))
    }

    /// A plan with one operation for each item, in batches that are one change.
    pub(crate) fn in_batches<T: Send + Sync + 'static>(
        tenant: TenantName,
        id: u64,
        items: Vec<T>,
        operation: impl Fn(&T) -> Operation + Send + Sync + 'static,
    ) -> Plan {
        /// Another revocation may have to wait for one batch.
        const BATCH_SIZE: usize = 200;
        let len = items.len().div_ceil(BATCH_SIZE);
        let batch = move |index| {
            let operations = items[index * BATCH_SIZE..].iter().take(BATCH_SIZE).map(&operation).collect();
            Operation::Batch { tenant: tenant.clone(), operations, part_of: Some(id) }.into()
        };
        Plan::new(len, Arc::new(batch))
    }

    fn new(len: usize, part: Arc<dyn Fn(usize) -> Part + Send + Sync>) -> Plan {
        Plan { len, part, preparations: 0, is_permanent: false, is_confirmed: false, original_time: None }
    }

    pub(crate) fn permanent(self, is_permanent: bool) -> Plan {
        Plan { is_permanent, ..self }
    }

    pub(crate) fn replayed(self, original_time: Option<Millis>) -> Plan {
        Plan { original_time, ..self }
    }

    pub(crate) fn with_preparations(self, preparations: usize) -> Plan {
        Plan { preparations, ..self }
    }

    /// Refuses the plan if the caller has previewed another `selection`. `previewed` is empty if it states none.
    pub(crate) fn confirmed(self, selection: &str, previewed: &str) -> Result<Plan, Error> {
        if !previewed.is_empty() && previewed != selection {
            let text = "nothing changed: the selection is not that of the preview any more; preview the change again";
            return Err(Error::Precondition(text.to_owned()));
        }
        Ok(self.conditional(!previewed.is_empty()))
    }

    pub(crate) fn conditional(self, is_confirmed: bool) -> Plan {
        Plan { is_confirmed, ..self }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn part(&self, index: usize) -> Part {
        (self.part)(index)
    }

    pub(super) fn parts(&self) -> impl Iterator<Item = Part> {
        (0..self.len).map(|index| self.part(index))
    }

    /// Adds the result of a part to those of the earlier ones.
    pub(super) fn add(
        &self,
        total: Outcome,
        index: usize,
        result: Result<Outcome, Error>,
    ) -> Result<Outcome, Error> {
        match result {
            Err(Error::Refused(Refusal::Illegal { .. })) if index < self.preparations => Ok(total),
            Ok(done) if index < self.preparations => Ok(Outcome { revision: done.revision, ..total }),
            result => result.map(|done| Outcome {
                changed: total.changed + done.changed,
                unchanged: total.unchanged + done.unchanged,
                ..done
            }),
        }
    }
}
