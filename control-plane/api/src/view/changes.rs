//! The results of changes.
use revoq_credentials::pem;
use revoq_proto::v1;
use serde::Serialize;
use utoipa::ToSchema;

use super::{Certificate, Fence, NodeSessionCount, non_empty};

/// A committed change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[schema(as = Change)]
pub struct CommittedChange {
    /// The revision of the change.
    pub revision: u64,
    /// Warnings about the change.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The fence, with `--wait`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fence: Option<Fence>,
}

impl From<v1::ChangeResponse> for CommittedChange {
    fn from(wire: v1::ChangeResponse) -> CommittedChange {
        CommittedChange { revision: wire.revision, warnings: wire.warnings, fence: None }
    }
}

/// The result of a state change or its dry run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct TransitionResult {
    /// `suspend`, `reactivate`, `revoke` or `delete`.
    pub transition: String,
    /// A description of the selected credentials.
    pub selector: String,
    /// Nothing was changed, only counted.
    pub dry_run: bool,
    /// The noun for the counts: `certificate`, `password`, `token`, or `credential` for any of them.
    #[serde(skip)]
    pub noun: &'static str,
    /// The revision whose fence to wait for. It is set even if an earlier request made the change. Null for a
    /// dry run.
    pub revision: Option<u64>,
    /// Credentials whose state changes.
    pub credentials: u64,
    /// Matching credentials that are already in the desired state, or past it.
    pub unchanged: u64,
    /// Dry run: live sessions that would be cut.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub sessions: Vec<NodeSessionCount>,
    /// Dry run: persistent sessions of offline clients that would be discarded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sessions_away: Option<u64>,
    /// Dry run: messages queued in those sessions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub messages_waiting: Option<u64>,
    /// Dry run: identifies the matches, so that the change can be limited to them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub selection: Option<String>,
    /// Consequences that the caller may not expect.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The fence, if it was waited for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fence: Option<Fence>,
}

impl TransitionResult {
    /// Converts a response.
    #[must_use]
    pub fn new(
        transition: String,
        selector: String,
        noun: &'static str,
        dry_run: bool,
        wire: v1::TransitionResponse,
    ) -> TransitionResult {
        TransitionResult {
            transition,
            selector,
            noun,
            dry_run,
            revision: (!dry_run).then_some(wire.revision),
            credentials: wire.credentials,
            unchanged: wire.unchanged,
            sessions_away: dry_run.then(|| wire.sessions.iter().map(|node| node.away).sum()),
            messages_waiting: dry_run.then(|| wire.sessions.iter().map(|node| node.waiting).sum()),
            // The entry for node 0 counts only persistent sessions.
            sessions: wire
                .sessions
                .into_iter()
                .filter(|of| of.node > 0)
                .map(NodeSessionCount::from)
                .collect(),
            selection: non_empty(wire.selection),
            warnings: wire.warnings,
            fence: None,
        }
    }

    /// Returns a one-line summary.
    #[must_use]
    pub fn summary(&self) -> String {
        let unchanged = match self.unchanged {
            0 => String::new(),
            n => format!(", {n} unchanged"),
        };
        let what = format!(
            "{} {}: {}{unchanged}",
            self.transition,
            self.selector,
            plural(self.credentials, self.noun)
        );
        match self.revision {
            Some(revision) => format!("{what}; revision {revision}\n"),
            None => {
                let sessions = self.sessions.iter().map(|count| count.sessions).sum();
                let cut = plural(sessions, "live session");
                format!("dry run: {what}, {cut} would be cut{}\n", self.discarded())
            }
        }
    }

    /// Returns the part of a dry run's summary about offline clients.
    fn discarded(&self) -> String {
        match (self.sessions_away, self.messages_waiting) {
            (Some(sessions @ 1..), messages) => format!(
                ", {} of offline clients would be discarded with {}",
                plural(sessions, "persistent session"),
                plural(messages.unwrap_or(0), "queued message")
            ),
            _ => String::new(),
        }
    }
}

/// Formats a count with its noun: `1 session`, `2 sessions`.
#[must_use]
pub fn plural(count: u64, noun: &str) -> String {
    if count == 1 { format!("1 {noun}") } else { format!("{count} {noun}s") }
}

/// A certificate that was issued or registered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[schema(as = Issued)]
pub struct IssuedCertificateView {
    /// The revision of the change.
    pub revision: u64,
    /// The certificate.
    pub certificate: Certificate,
    /// The certificate chain in PEM, leaf first and root last.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub chain_pem: String,
    /// The private key in PEM, returned once and never stored. Omitted if it was written to a file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_pem: Option<String>,
    /// Files that were written.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<String>,
    /// The validity period was shortened to end with the authority's.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub ends_with_authority: bool,
    /// The authority that was created because the tenant had none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub created_authority: Option<String>,
}

impl IssuedCertificateView {
    /// Converts a response. Returns `None` if it has no certificate.
    #[must_use]
    pub fn new(wire: v1::IssueCertificateResponse) -> Option<IssuedCertificateView> {
        let key = &wire.private_key;
        Some(IssuedCertificateView {
            revision: wire.revision,
            certificate: wire.certificate?.into(),
            chain_pem: pem::encode_certificates(&wire.chain),
            key_pem: (!key.is_empty()).then(|| pem::encode(pem::PRIVATE_KEY, key)),
            files: Vec::new(),
            ends_with_authority: wire.ends_with_authority,
            created_authority: non_empty(wire.created_authority),
        })
    }

    /// Converts the response to a registration. Returns `None` if it has no certificate.
    #[must_use]
    pub fn registered(wire: v1::RegisterCertificateResponse) -> Option<IssuedCertificateView> {
        let certificate = wire.certificate;
        let revision = wire.revision;
        IssuedCertificateView::new(v1::IssueCertificateResponse {
            certificate,
            revision,
            ..Default::default()
        })
    }

    /// Returns notes on results that the caller may not expect.
    #[must_use]
    pub fn notes(&self) -> Vec<String> {
        let Certificate { tenant, not_after, .. } = &self.certificate;
        let created = self.created_authority.as_ref().map(|name| {
            format!("tenant {tenant} had no authority, so {name} was created to issue its certificates")
        });
        let ends = format!("the certificate cannot outlive its authority, so it expires at {not_after}");
        created.into_iter().chain(self.ends_with_authority.then_some(ends)).collect()
    }
}
