//! Certificate renewal and enrolment by devices.
//!
//! A device authenticates with its certificate, the *predecessor*, or with a one-time enrolment token. The
//! renewed certificate is a *successor*. Once a successor has connected, its predecessor is revoked as
//! superseded. Every other denial of a certificate also denies its successors, so that renewing a stolen
//! certificate does not escape its revocation.

pub use crate::command::renewal::{
    Ancestry, EnrolmentToken, RenewalCommand, RenewalPolicy, RenewalProof, Succession,
};
pub use crate::query::renewals::{
    RenewalApplicant, applicant, denied_predecessor, has_exchanged_certificates, has_successors_elsewhere,
    list_tokens, policy, succession, successors, supersessions, token,
};
