//! Backups.

use std::io;

use axum::body::Body;
use axum::http::header;
use axum::response::IntoResponse;
use futures_util::TryStreamExt as _;
use revoq_api::AdminAction;
use revoq_proto::v1;
use serde::Deserialize;
use utoipa::IntoParams;

use super::Problem;
use super::api_client::ApiClient;
use super::response::RestQueryExtractor;

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct BackupQuery {
    /// `false` leaves out the message log: persistent sessions, their queues, and retained messages.
    messages: Option<bool>,
}

/// Download a backup, encrypted with the replicas' secret.
///
/// If the backup fails midway, the connection is aborted.
#[utoipa::path(get, path = AdminAction::TakeBackup.path(), params(BackupQuery), responses((status = 200, content_type = "application/octet-stream")))]
pub(super) async fn backup(
    ApiClient { api, caller, .. }: ApiClient,
    RestQueryExtractor(BackupQuery { messages }): RestQueryExtractor<BackupQuery>,
) -> Result<impl IntoResponse, Problem> {
    let message = v1::TakeBackupRequest { omits_messages: messages == Some(false), ..Default::default() };
    let parts = api.take_backup(caller, message).await?;
    let bytes = parts.map_ok(|part| part.data).map_err(|error| io::Error::other(error.message()));
    Ok(([(header::CONTENT_TYPE, "application/octet-stream")], Body::from_stream(bytes)))
}
