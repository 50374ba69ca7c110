//! Usage reports: records which credentials were used to authenticate.

use revoq_credentials::records::AuditTarget;
use revoq_credentials::{DeviceCredential, Fingerprint, Millis, Refusal};

use crate::error::Error;
use crate::limits::USAGE_REPORT_MAX;
use crate::plan::certificates::changes_on_use;
use crate::transaction::{CommandTransaction, OperationResult};
use crate::{certificates, logins, revocation};

/// Records uses of credentials. Unknown and deleted ones are skipped, because the report may predate their
/// deletion. Broker nodes need no event; an activation gets an audit entry.
pub(crate) fn record(
    transaction: &mut CommandTransaction<'_>,
    used: &[Fingerprint],
    time: Millis,
) -> Result<OperationResult, Error> {
    if used.len() > USAGE_REPORT_MAX {
        return Err(
            Refusal::limit("usage_report_max", USAGE_REPORT_MAX as u64, "send several reports").into()
        );
    }
    // A broker's clock may run ahead; a use is never later than its report.
    let time = time.min(transaction.time);
    let mut done = OperationResult::default();
    for fingerprint in used {
        match revocation::query::credential_by_fingerprint(transaction, fingerprint)? {
            Some(credential) if changes_on_use(&credential, time) => {
                touch(transaction, credential, time);
                done.changed += 1;
            }
            _ => done.unchanged += 1,
        }
    }
    Ok(done)
}

fn touch(transaction: &mut CommandTransaction<'_>, mut credential: DeviceCredential, time: Millis) {
    let status = credential.status().used();
    if let Some(status) = status {
        transaction
            .audit(credential.to_string())
            .target(AuditTarget::device(credential.tenant(), credential.device()))
            .before(credential.status().state.to_string())
            .after(status.state.to_string())
            .detail("first use".to_owned());
    }
    credential.record_use(time, transaction.revision, status);
    match &credential {
        DeviceCredential::Certificate(of) => transaction.put(certificates::keys::certificate(&of.id), &**of),
        DeviceCredential::Password(of) => {
            transaction.put(logins::keys::password(&of.tenant, &of.username), &**of);
        }
        DeviceCredential::Jwt(of) => {
            transaction.put(logins::keys::jwt_identity(&of.tenant, &of.device), &**of);
        }
        DeviceCredential::Token(of) => transaction.put(logins::keys::token(&of.fingerprint), &**of),
    }
}
