//! The effective state of credentials: the most restrictive state among those of the credential, its tenant,
//! its device, its authorities and its predecessors.

use revoq_credentials::{Certificate, DeviceCredential, DeviceName, Password, State, TenantName, Token};
use revoq_proto::v1;
use revoq_rows::{ReadError, Reader};
use revoq_state::query::{self, AdmissionEvaluator, renewals};
use revoq_state::revocation::crl;

/// The state of something that a credential depends on.
pub(crate) struct InheritedState {
    /// For example, `device default/pump-7`.
    pub(crate) source: String,
    pub(crate) state: State,
}

impl InheritedState {
    pub(crate) fn new(source: String, state: State) -> InheritedState {
        InheritedState { source, state }
    }
}

/// A credential with any denial that it inherits.
pub(crate) struct WithInheritedDenial<T> {
    pub(crate) item: T,
    /// Set only if its state is more restrictive than the credential's own.
    pub(crate) denied_by: Option<InheritedState>,
}

pub(crate) fn certificate(
    reader: &dyn Reader,
    admissions: &mut AdmissionEvaluator<'_>,
    certificate: Certificate,
) -> Result<WithInheritedDenial<Certificate>, ReadError> {
    let mut above = tenant_and_device_states(reader, &certificate.tenant, &certificate.device)?;
    let principal = admissions.principal(&DeviceCredential::Certificate(Box::new(certificate.clone())))?;
    above.extend(
        admissions
            .view()
            .path_denial(&principal)
            .map(|denial| InheritedState::new(denial.to_string(), denial.state())),
    );
    let holds =
        query::crls::listings(reader, &certificate.id)?.into_iter().filter(crl::CertificateListing::is_hold);
    above.extend(
        holds.map(|hold| {
            InheritedState::new(crl::subject(&certificate.tenant, &hold.source), State::Suspended)
        }),
    );
    let predecessor = renewals::denied_predecessor(reader, &certificate.id)?;
    above.extend(
        predecessor.map(|(id, status)| InheritedState::new(format!("predecessor {id}"), status.state)),
    );
    let of_lineage = admissions.view().predecessor_denial(&principal);
    above.extend(
        of_lineage.map(|denial| InheritedState::new(format!("predecessor's {denial}"), denial.state())),
    );
    let denied_by = most_restrictive_denial(certificate.status.state, above);
    Ok(WithInheritedDenial { item: certificate, denied_by })
}

pub(crate) fn password(
    reader: &dyn Reader,
    password: Password,
) -> Result<WithInheritedDenial<Password>, ReadError> {
    let above = tenant_and_device_states(reader, &password.tenant, &password.device)?;
    let denied_by = most_restrictive_denial(password.status.state, above);
    Ok(WithInheritedDenial { item: password, denied_by })
}

pub(crate) fn token(reader: &dyn Reader, token: Token) -> Result<WithInheritedDenial<Token>, ReadError> {
    let above = tenant_and_device_states(reader, &token.tenant, &token.device)?;
    let denied_by = most_restrictive_denial(token.status.state, above);
    Ok(WithInheritedDenial { item: token, denied_by })
}

/// Returns the tenant and the device, each with its state.
fn tenant_and_device_states(
    reader: &dyn Reader,
    tenant: &TenantName,
    device: &DeviceName,
) -> Result<Vec<InheritedState>, ReadError> {
    let of_tenant = query::tenant(reader, tenant)?.map(|tenant| tenant.status.state);
    let of_device = query::device(reader, tenant, device)?.map(|device| device.status.state);
    Ok(vec![
        InheritedState::new(format!("tenant {tenant}"), of_tenant.unwrap_or(State::Deleted)),
        InheritedState::new(format!("device {tenant}/{device}"), of_device.unwrap_or(State::Deleted)),
    ])
}

/// Returns the most restrictive denial, if it is more restrictive than `own`. The first one wins a tie.
fn most_restrictive_denial(own: State, above: Vec<InheritedState>) -> Option<InheritedState> {
    let denied = above.into_iter().rev().filter(|above| above.state.is_denied() && above.state > own);
    denied.max_by_key(|above| above.state)
}

impl From<WithInheritedDenial<Certificate>> for v1::Certificate {
    fn from(effective: WithInheritedDenial<Certificate>) -> v1::Certificate {
        let (denied_by, effective_state) = denied_by(effective.denied_by);
        v1::Certificate { denied_by, effective_state, ..(&effective.item).into() }
    }
}

impl From<WithInheritedDenial<Password>> for v1::Password {
    fn from(effective: WithInheritedDenial<Password>) -> v1::Password {
        let (denied_by, effective_state) = denied_by(effective.denied_by);
        v1::Password { denied_by, effective_state, ..(&effective.item).into() }
    }
}

impl From<WithInheritedDenial<Token>> for v1::Token {
    fn from(effective: WithInheritedDenial<Token>) -> v1::Token {
        let (denied_by, effective_state) = denied_by(effective.denied_by);
        v1::Token { denied_by, effective_state, ..(&effective.item).into() }
    }
}

/// Encodes the source of an inherited denial and the resulting effective state.
fn denied_by(denial: Option<InheritedState>) -> (String, i32) {
    denial.map_or_else(Default::default, |denial| (denial.source, v1::State::from(denial.state).into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_most_restrictive_denial_is_reported() {
        use State::{Active, Revoked, Suspended};
        let above = |states: &[State]| {
            states.iter().zip(0..).map(|(state, n)| InheritedState::new(format!("{n}"), *state)).collect()
        };
        for (own, states, expected) in [
            (Active, &[Active, Active][..], None),
            (Active, &[Active, Suspended], Some(("1", Suspended))),
            (Active, &[Suspended, Suspended], Some(("0", Suspended))),
            (Active, &[Suspended, Revoked, Revoked], Some(("1", Revoked))),
            (Suspended, &[Suspended, Active], None),
            (Revoked, &[Suspended], None),
        ] {
            let worst = most_restrictive_denial(own, above(states));
            let worst = worst.as_ref().map(|worst| (worst.source.as_str(), worst.state));
            assert_eq!(worst, expected, "{own} {states:?}");
        }
    }
}
