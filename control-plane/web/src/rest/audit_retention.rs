//! Prunes the audit log.

use axum::Json;
use revoq_api::AdminAction;
use revoq_proto::v1;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::api_client::ApiClient;
use super::guard::DryRun;
use super::response::{JsonBodyExtractor, Ttl};
use super::{JsonResult, Problem};

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct AuditPruning {
    /// Only entries of at least this age are deleted. The minimum is `2m`.
    #[schema(value_type = String, pattern = "^([2-9]m|[1-9][0-9]{1,3}m|[1-9][0-9]{0,3}[hd])$", example = "90d")]
    older_than: Ttl,
    /// The number of the last entry that you have exported. No later entry is deleted.
    exported: u64,
    /// The hash of that entry.
    #[schema(pattern = "^[0-9a-fA-F]{64}$")]
    exported_hash: String,
}

#[derive(Serialize, ToSchema)]
pub(super) struct AuditPruned {
    /// The number of entries that this request deleted.
    pruned: u64,
    /// The number of entries that repeating the request would delete.
    remaining: u64,
    /// The number of the oldest entry in the log.
    first: u64,
}

/// Delete up to 20,000 old audit entries that you have exported.
#[utoipa::path(post, path = AdminAction::PruneAudit.path(), params(DryRun), request_body = AuditPruning, responses((status = 200, body = AuditPruned)))]
pub(super) async fn prune_audit(
    ApiClient { api, caller, .. }: ApiClient,
    DryRun { dry_run }: DryRun,
    JsonBodyExtractor(pruning): JsonBodyExtractor<AuditPruning>,
) -> JsonResult<AuditPruned> {
    let AuditPruning { older_than: Ttl(older_than_ms), exported, exported_hash } = pruning;
    let hash = hex::decode(exported_hash).ok().filter(|hash| hash.len() == 32);
    let hash = hash.ok_or_else(|| Problem::invalid_field("exported_hash", "use 64 hexadecimal digits"))?;
    let request = v1::PruneAuditRequest { older_than_ms, exported, exported_hash: hash.into(), dry_run };
    let v1::PruneAuditResponse { pruned, remaining, first } = api.prune_audit(caller, request).await?;
    Ok(Json(AuditPruned { pruned, remaining, first }))
}
