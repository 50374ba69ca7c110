//! Turns the step of a subject into an operation.

use revoq_credentials::{AuditEntry, CrlSourceName, Fingerprint, JwtIssuerName, TenantName};

use super::Operation;
use crate::certificates::renewal::{RenewalCommand, policy_text};
use crate::logins::JwtStep;
use crate::recovery::RecoveryStep;
use crate::revocation::crl::CrlStep;

impl From<RenewalCommand> for Operation {
    fn from(command: RenewalCommand) -> Operation {
        Operation::Renewal { command }
    }
}

impl From<RecoveryStep> for Operation {
    fn from(step: RecoveryStep) -> Operation {
        Operation::Recovery(step)
    }
}

impl CrlStep {
    /// The operation that applies this step to a source.
    pub fn on(self, tenant: &TenantName, source: &CrlSourceName) -> Operation {
        Operation::Crl { tenant: tenant.clone(), source: source.clone(), step: Box::new(self) }
    }
}

impl JwtStep {
    /// The operation that applies this step to an issuer.
    pub fn on(self, tenant: &TenantName, issuer: &JwtIssuerName) -> Operation {
        Operation::Jwt { tenant: tenant.clone(), issuer: issuer.clone(), step: Box::new(self) }
    }
}

impl RenewalCommand {
    /// The operation that repeats this recorded command. `None` if it contradicts the entry's hashed text.
    pub(crate) fn replayed(self, entry: &AuditEntry) -> Option<Operation> {
        let (certificate, proof, issued) = match self {
            RenewalCommand::Issue { certificate, proof } => (certificate, proof, entry.time),
            RenewalCommand::Restore { certificate, proof, issued } => (certificate, proof, issued),
            RenewalCommand::SetPolicy { ref policy, .. } if entry.after == policy_text(policy.as_ref()) => {
                return Some(self.into());
            }
            _ => return None,
        };
        let agrees = entry.detail.starts_with(&format!("fingerprint {}", Fingerprint::of(&certificate.der)))
            && entry.detail.contains(&proof.to_string());
        agrees.then(|| RenewalCommand::Restore { certificate, proof, issued }.into())
    }
}
