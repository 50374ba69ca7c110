//! Expiring certificates: their summary in the status of the cluster.

use revoq_proto::v1;
use revoq_replica::expiry::{CLUSTER_AUTHORITY, CertificateKind};
use revoq_state::query::expiry::ExpirySummary;

pub(crate) fn status(kind: CertificateKind, summary: ExpirySummary) -> v1::CertificateExpiry {
    let ExpirySummary { expiring, expired, first } = summary;
    let (not_after, holder) = first.unwrap_or_default();
    v1::CertificateExpiry {
        kind: kind.name().to_owned(),
        expiring,
        expired,
        not_after_ms: not_after.0,
        holder,
    }
}

pub(crate) fn warning(kind: CertificateKind, summary: &ExpirySummary) -> Option<String> {
    let (not_after, holder) = summary.first.as_ref()?;
    let more = match summary.expiring + summary.expired {
        0 => return None,
        1 if holder == CLUSTER_AUTHORITY => return None,
        1 => String::new(),
        all => format!(", the first of {all} that need renewal"),
    };
    let remedy = match kind {
        CertificateKind::Device => {
            let tenant = holder.split('/').next().unwrap_or_default();
            &format!("see `revoqctl certificate list --needs-renewal --tenant {tenant}`")
        }
        CertificateKind::Authority if holder == CLUSTER_AUTHORITY => {
            "renew it, and see `revoqctl authority list` for the others"
        }
        CertificateKind::Authority => "move its devices to a new authority",
        CertificateKind::Server => {
            "replace the certificate files, or see the node's log if the cluster issues it"
        }
        CertificateKind::Node => {
            "see the node's log for why it does not renew, or replace its identity files"
        }
        CertificateKind::Administrator => "run `revoqctl administrator reissue NAME`",
        // It has its own warning, which also covers an overlap.
        CertificateKind::ClusterAuthority => return None,
    };
    let verb = if summary.expired > 0 { "expired" } else { "expires" };
    Some(format!("the {} certificate of {holder} {verb} at {not_after}{more}: {remedy}", kind.name()))
}
