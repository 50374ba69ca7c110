//! Expiring certificates: their list, and their summary in the status of the cluster.

use revoq_api::{AdminAction, AuthenticatedCaller};
use revoq_proto::v1;
use revoq_replica::Error;
use revoq_replica::blocking::run_blocking;
use revoq_replica::expiry::{CLUSTER_AUTHORITY, CertificateKind};
use revoq_state::query::expiry::{ExpirySummary, RenewalCheck, reported_period};
use revoq_state::query::{self, CertificateFilter, Page};

use crate::admin::{AdminOperations, certificates};

impl AdminOperations {
    pub(crate) async fn list_expiring(
        &self,
        caller: &AuthenticatedCaller,
        request: v1::ListExpiringRequest,
    ) -> Result<v1::ListCertificatesResponse, Error> {
        let v1::ListExpiringRequest { list, within_ms, needs_renewal } = request;
        let (tenant, filter, paging) = certificates::parse_list_request(&list.unwrap_or_default())?;
        let reader = self.read_existing_tenant(caller, AdminAction::ListExpiring, &tenant).await?;
        let now = self.now();
        let period = if needs_renewal { reported_period(now) } else { now..=now.plus(within_ms) };
        let filter = CertificateFilter { expires: Some(period), ..filter };
        run_blocking(move || {
            certificates::list_response(&reader, paging.rows, |rows| {
                let page = query::list_certificates(&reader, &tenant, &filter, rows, paging.token.as_ref())?;
                let mut check = RenewalCheck::new(&reader, now)?;
                let mut items = Vec::new();
                for certificate in page.items {
                    if !needs_renewal || check.needs_renewal(&certificate)? {
                        items.push(certificate);
                    }
                }
                Ok(Page { items, next: page.next })
            })
        })
        .await
    }
}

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
