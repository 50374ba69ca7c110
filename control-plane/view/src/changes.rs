//! What changes answer with.
use revoq_proto::{pem, v1};
use serde::Serialize;
use utoipa::ToSchema;

use super::{Certificate, Fence, NodeCount};

/// A change was made.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct Change {
    /// Its position in the log.
    pub revision: u64,
    /// What it leaves open.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// With `--wait`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fence: Option<Fence>,
}

impl From<v1::ChangeResponse> for Change {
    fn from(wire: v1::ChangeResponse) -> Change {
        Change { revision: wire.revision, warnings: wire.warnings, fence: None }
    }
}

/// States were changed, or would be.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct TransitionResult {
    /// `suspend`, `reactivate`, `revoke` or `delete`.
    pub transition: String,
    /// Of what.
    pub selector: String,
    /// Nothing was changed, only counted.
    pub dry_run: bool,
    /// What is counted, for people: `certificate`, `password`, `token`, or `credential` for any of them.
    #[serde(skip)]
    pub noun: &'static str,
    /// The revision whose fence to wait for, also if an earlier request made the change. Null for a dry run.
    pub revision: Option<u64>,
    /// Credentials whose state changes.
    pub credentials: u64,
    /// Matched and in the wanted state already, or beyond it.
    pub unchanged: u64,
    /// Dry run: live sessions that would be cut.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub sessions: Vec<NodeCount>,
    /// Dry run: sessions that are kept for clients that are away, and would be discarded, ...
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sessions_away: Option<u64>,
    /// ... with the messages that wait in them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub messages_waiting: Option<u64>,
    /// Consequences that the caller may not expect.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// With `--wait`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fence: Option<Fence>,
}

impl TransitionResult {
    /// From the answer.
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
            // One that is of no node counts kept sessions only.
            sessions: wire.sessions.into_iter().filter(|of| of.node > 0).map(NodeCount::from).collect(),
            warnings: wire.warnings,
            fence: None,
        }
    }

    /// A sentence or two.
    #[must_use]
    pub fn summary(&self) -> String {
        let unchanged = match self.unchanged {
            0 => String::new(),
            n => format!(", {n} already so"),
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

    /// What a dry run says about clients that are away.
    fn discarded(&self) -> String {
        match (self.sessions_away, self.messages_waiting) {
            (Some(sessions @ 1..), messages) => format!(
                ", {} of absent clients would be discarded with {}",
                plural(sessions, "kept session"),
                plural(messages.unwrap_or(0), "waiting message")
            ),
            _ => String::new(),
        }
    }
}

/// `1 session`, `2 sessions`.
#[must_use]
pub fn plural(count: u64, noun: &str) -> String {
    if count == 1 { format!("1 {noun}") } else { format!("{count} {noun}s") }
}

/// A certificate that was issued or registered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct Issued {
    /// The revision of the change.
    pub revision: u64,
    /// The certificate.
    pub certificate: Certificate,
    /// Leaf first, root last.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub chain_pem: String,
    /// Shown once and stored nowhere; left out where it was written to a file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_pem: Option<String>,
    /// Files that were written.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<String>,
    /// It ends with its authority, earlier than it would otherwise.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub ends_with_authority: bool,
    /// The authority that was made for it, as the tenant had none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub created_authority: Option<String>,
}

impl Issued {
    /// From the answer; `None` where the certificate is missing in it.
    #[must_use]
    pub fn new(wire: v1::IssueCertificateResponse) -> Option<Issued> {
        let key = &wire.private_key;
        Some(Issued {
            revision: wire.revision,
            certificate: wire.certificate?.into(),
            chain_pem: pem::encode_certificates(&wire.chain),
            key_pem: (!key.is_empty()).then(|| pem::encode(pem::PRIVATE_KEY, key)),
            files: Vec::new(),
            ends_with_authority: wire.ends_with_authority,
            created_authority: Some(wire.created_authority).filter(|name| !name.is_empty()),
        })
    }

    /// Of a certificate that somebody else has issued; `None` where it is missing in the answer.
    #[must_use]
    pub fn registered(wire: v1::RegisterCertificateResponse) -> Option<Issued> {
        let (certificate, revision) = (wire.certificate, wire.revision);
        Issued::new(v1::IssueCertificateResponse { certificate, revision, ..Default::default() })
    }

    /// What came out otherwise than whoever asked may expect.
    #[must_use]
    pub fn remarks(&self) -> Vec<String> {
        let Certificate { tenant, not_after, .. } = &self.certificate;
        let created = self.created_authority.as_ref().map(|name| {
            format!(
                "tenant {tenant} had no authority: {name} is made, and issues its certificates from now on"
            )
        });
        let ends = format!("the certificate ends with its authority, at {not_after}, and cannot last longer");
        created.into_iter().chain(self.ends_with_authority.then_some(ends)).collect()
    }
}
