//! Steps in which devices renew their certificates.

use super::{CheckResult, ModelTestRun, name, tenant_name};
use crate::certificates::renewal::{RenewalCommand, RenewalPolicy, RenewalProof};
use crate::model::cluster::READ_SUCCEEDS;
use crate::model::pki::{DAY, FIRST_OWN_CA, PKI};
use crate::model::reference::{ModelCredentialId, ModelDevice, TENANTS, TransitionTarget};
use crate::{NewCertificate, Operation, plan};
use revoq_credentials::{DeviceCredential, RevocationReason, State, Transition};

impl ModelTestRun {
    /// Adds revocation lists and renewals to the steps.
    pub(in crate::model) fn with_lifecycle(mut self) -> ModelTestRun {
        assert!(self.is_exact, "lists and renewals need an upgraded cluster");
        for tenant in 0..TENANTS {
            let policy = Some(RenewalPolicy {
                authority: Some(name("a", tenant)),
                ttl_ms: DAY,
                accepts_external: true,
            });
            let command = RenewalCommand::SetPolicy { tenant: tenant_name(tenant), policy };
            self.cluster.commit(Operation::Renewal { command }).expect("the policy is valid");
        }
        ModelTestRun { has_lifecycle: true, ..self }
    }

    /// Any leaf may ask, because it may have been denied after its request was signed.
    pub(super) fn renew(&mut self) -> CheckResult {
        let known = self.known_leaves();
        let Some(old) = self.random.pick(&known) else { return Ok(()) };
        let owned = &self.reference.credentials[&ModelCredentialId::Leaf(old)];
        let owner = ModelDevice { tenant: owned.tenant, device: owned.device };
        let is_unissued = |leaf: &usize| {
            PKI.leaves[*leaf].issuer == Some(FIRST_OWN_CA + owner.tenant) && !known.contains(leaf)
        };
        let Some(new) = (0..PKI.leaves.len()).find(is_unissued) else { return Ok(()) };
        let certificate = Box::new(NewCertificate {
            authority: Some(name("a", owner.tenant)),
            ..self.new_certificate(new, owner)
        });
        let proof = RenewalProof::Certificate(PKI.leaves[old].parsed.fingerprint);
        if self
            .cluster
            .commit(Operation::Renewal { command: RenewalCommand::Issue { certificate, proof } })
            .is_err()
        {
            return Ok(());
        }
        self.trace.push(format!("leaf {old} is renewed as leaf {new}"));
        if let Some(objection) = self.reference.rejection_reason(ModelCredentialId::Leaf(old)) {
            return Err(format!("leaf {old} was renewed, although {objection}"));
        }
        self.reference.add(ModelCredentialId::Leaf(new), owner, 0, self.cluster.time);
        self.reference.lifecycle.predecessors.insert(new, old);
        if self.reference.credentials[&ModelCredentialId::Leaf(old)].given == 0 && !PKI.is_issued_here(old) {
            self.reference.lifecycle.in_doubt.insert(new);
        }
        // A renewal may delete superseded certificates that have expired.
        for leaf in known.into_iter().filter(|leaf| PKI.leaves[*leaf].parsed.not_after < self.cluster.time) {
            let proof = ModelCredentialId::Leaf(leaf);
            if self.row(proof).is_none_or(|row| row.status().state == State::Deleted) {
                self.reference.transition(TransitionTarget::One(proof), Transition::Delete);
            }
        }
        Ok(())
    }

    pub(super) fn connect_with_successor(&mut self) {
        let successors: Vec<_> = self.reference.lifecycle.predecessors.keys().copied().collect();
        let Some(used) = self.random.pick(&successors) else { return };
        let due = plan::supersessions(&self.cluster.store, &PKI.leaves[used].parsed.fingerprint);
        for operation in due.expect(READ_SUCCEEDS) {
            let Operation::Renewal { command: RenewalCommand::Supersede { certificate, .. } } = operation
            else {
                continue;
            };
            let has_id = |proof: &ModelCredentialId| matches!(self.row(*proof), Some(DeviceCredential::Certificate(row)) if row.id == certificate);
            let old = self.reference.credentials.keys().copied().find(has_id).expect("the leaf is known");
            if self.cluster.commit(operation).is_ok_and(|outcome| outcome.changed > 0) {
                self.trace.push(format!("leaf {used} supersedes {old:?}"));
                self.reference
                    .transition(TransitionTarget::One(old), Transition::Revoke(RevocationReason::Superseded));
            }
        }
    }

    fn known_leaves(&self) -> Vec<usize> {
        (0..PKI.leaves.len())
            .filter(|leaf| self.reference.credentials.contains_key(&ModelCredentialId::Leaf(*leaf)))
            .collect()
    }
}
