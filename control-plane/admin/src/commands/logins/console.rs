//! `revoqctl console`: prints a sign-in link for the web console.

use revoq_proto::v1;
use revoq_proto::v1::administrators_client::AdministratorsClient;
use serde::Serialize;

use crate::api::rpc;
use crate::app::CommandContext;
use crate::error::Error;
use crate::view::Timestamp;

#[derive(Serialize)]
struct SignInLink {
    link: String,
    not_after: Timestamp,
}

/// Runs the command.
///
/// # Errors
/// [`Error::Status`].
pub async fn run(app: &mut CommandContext<'_>) -> Result<(), Error> {
    let call = rpc!(AdministratorsClient::sign_in);
    let v1::SignInResponse { link, not_after_ms } = app.api()?.change(v1::SignInRequest {}, call).await?;
    app.note("Open this link within a minute. It works once, and signs you in for up to 8 hours.");
    let text = format!("{link}\n");
    app.output.document_or_text(&SignInLink { link, not_after: not_after_ms.into() }, || text)
}
