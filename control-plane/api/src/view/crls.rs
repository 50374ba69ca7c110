//! CRL sources and imports.
use revoq_proto::v1;
use serde::Serialize;
use utoipa::ToSchema;

use super::{Fence, Tabular, Timestamp, fields, from_wire, non_empty, plural, time_span};

/// The CRLs of one issuer key and one scope.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct CrlSource {
    /// The tenant.
    pub tenant: String,
    /// The name of the source.
    pub name: String,
    /// The subject of the CA that signs the CRLs.
    pub issuer: String,
    /// Any of `awaiting_reload`, `locked_out`, `failing`, `stale`, `incomplete` and `partial`.
    pub problems: Vec<String>,
    /// Why the last download or import failed.
    pub error: Option<String>,
    /// When the failures began.
    pub failing_since: Timestamp,
    /// The URL of the full CRL.
    pub url: Option<String>,
    /// The configured URL of the delta CRL.
    pub delta_url: Option<String>,
    /// The time between downloads.
    pub interval_ms: u64,
    /// How long after `next_update` all certificates of the issuer are suspended. Null means never.
    pub lockout_after_ms: Option<u64>,
    /// Whether the source was created for a distribution point.
    pub discovered: bool,
    /// The number of the last full CRL.
    pub number: Option<String>,
    /// The number of the last delta CRL.
    pub delta_number: Option<String>,
    /// The number of listed serial numbers.
    pub entries: u64,
    /// When the newest CRL was issued.
    pub this_update: Timestamp,
    /// When the next CRL is due.
    pub next_update: Timestamp,
    /// When a new CRL was last imported.
    pub imported: Timestamp,
    /// The revision that completed that import.
    pub revision: Option<u64>,
}

impl From<v1::CrlSource> for CrlSource {
    fn from(wire: v1::CrlSource) -> CrlSource {
        from_wire!(wire => CrlSource {
            tenant, name, issuer, problems, interval_ms, discovered, entries;
            error: non_empty(wire.error),
            failing_since: wire.failing_since_ms.into(),
            url: non_empty(wire.url),
            delta_url: non_empty(wire.delta_url),
            lockout_after_ms: (wire.lockout_after_ms > 0).then_some(wire.lockout_after_ms),
            number: non_empty(wire.number),
            delta_number: non_empty(wire.delta_number),
            this_update: wire.this_update_ms.into(),
            next_update: wire.next_update_ms.into(),
            imported: wire.imported_ms.into(),
            revision: (wire.revision > 0).then_some(wire.revision),
        })
    }
}

impl Tabular for CrlSource {
    const COLUMNS: &'static [&'static str] =
        &["name", "status", "number", "entries", "next_update", "issuer"];

    fn fields(&self) -> Vec<(&'static str, String)> {
        let status = if self.problems.is_empty() { "current".to_owned() } else { self.problems.join(",") };
        let interval = self.url.as_ref().or(self.delta_url.as_ref()).map(|_| time_span(self.interval_ms));
        fields!(self: name, tenant, issuer, "status" => status, [error], failing_since, [url], [delta_url],
            "interval" => interval.unwrap_or_default(),
            "lockout_after" => self.lockout_after_ms.map_or_default(time_span),
            [number], [delta_number], entries, this_update, next_update, imported, [revision])
    }
}

/// The CRL sources of a tenant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct CrlSourceList {
    /// The revision that the responding replica had applied.
    pub revision: u64,
    /// The sources.
    pub items: Vec<CrlSource>,
    /// The subjects of the external CAs for which no CRL has been imported.
    pub uncovered_issuers: Vec<String>,
    /// Whether sources are created for the distribution points in certificates.
    pub discovery: bool,
}

impl From<v1::ListCrlSourcesResponse> for CrlSourceList {
    fn from(wire: v1::ListCrlSourcesResponse) -> CrlSourceList {
        from_wire!(wire => CrlSourceList {
            revision, uncovered_issuers, discovery;
            items: wire.sources.into_iter().map(CrlSource::from).collect(),
        })
    }
}

/// The result of importing CRLs, or of a dry run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct CrlImport {
    /// Nothing was changed, only counted.
    pub dry_run: bool,
    /// The revision whose fence covers the whole CRL. Null for a dry run.
    pub revision: Option<u64>,
    /// The entries of the source after the import.
    pub entries: u64,
    /// New or changed entries.
    pub added: u64,
    /// Entries that are no longer listed.
    pub removed: u64,
    /// Registered certificates that were revoked.
    pub revoked: u64,
    /// Registered certificates that were put on hold.
    pub held: u64,
    /// Registered certificates whose hold was lifted.
    pub released: u64,
    /// CA certificates that were revoked or put on hold, with everything below them.
    pub issuers: u64,
    /// Dry run: live sessions that would be cut.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sessions_cut: Option<u64>,
    /// Dry run: persistent sessions of offline clients that would be discarded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sessions_discarded: Option<u64>,
    /// Consequences that the caller may not expect.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The fence, if it was waited for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fence: Option<Fence>,
}

impl CrlImport {
    /// Converts a response.
    #[must_use]
    pub fn new(dry_run: bool, wire: v1::CrlImportResponse) -> CrlImport {
        from_wire!(wire => CrlImport {
            entries, added, removed, revoked, held, released, issuers, warnings;
            dry_run,
            revision: (!dry_run).then_some(wire.revision),
            sessions_cut: dry_run.then(|| wire.sessions.iter().map(|node| node.sessions).sum()),
            sessions_discarded: dry_run.then(|| wire.sessions.iter().map(|node| node.away).sum()),
            fence: None,
        })
    }

    /// Returns a summary of several lines.
    #[must_use]
    pub fn summary(&self) -> String {
        let CrlImport { entries, added, removed, revoked, held, released, issuers, .. } = self;
        let mut text = format!(
            "entries: {entries} ({added} added, {removed} removed)\n\
             registered certificates: {revoked} revoked, {held} put on hold, {released} released\n"
        );
        if *issuers > 0 {
            text += &format!("CA certificates: {issuers} denied, with everything below them\n");
        }
        text + &match self.revision {
            Some(revision) => format!("revision {revision}\n"),
            None => format!(
                "dry run: {} would be cut and {} discarded; nothing was changed\n",
                plural(self.sessions_cut.unwrap_or_default(), "live session"),
                plural(self.sessions_discarded.unwrap_or_default(), "offline session")
            ),
        }
    }
}
