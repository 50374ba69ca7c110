//! Forms that take a file, which is pasted as text or chosen from the disk.
//!
//! The script copies a chosen file into a hidden field, in base64. The confirmation of a dry run returns that field, so
//! it applies exactly the bytes that were previewed, and the server stores nothing in between.

use axum::extract::{DefaultBodyLimit, FromRequest, FromRequestParts as _, Request};
use axum::http::StatusCode;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use maud::{Html, html};
use revoq_api::{HeldSlot, UPLOAD_TIMEOUT};
use revoq_credentials::pem;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::response::ConsoleFormExtractor;
use super::signed_in::ConsoleSession;
use super::{Problem, WebConsoleState};

/// The maximum size of a file of certificates, or of a CRL, that the console accepts.
const FILE_BYTES_MAX: usize = 4 * 1024 * 1024; // limit: console

/// A form with a file, and the session that sent it. It holds one of the replica's upload slots.
pub(super) struct UploadForm<T> {
    pub(super) browser: ConsoleSession,
    pub(super) form: T,
    _slot: HeldSlot,
}

impl<T: DeserializeOwned + Send> FromRequest<WebConsoleState> for UploadForm<T> {
    type Rejection = Problem;

    async fn from_request(request: Request, console: &WebConsoleState) -> Result<Self, Problem> {
        let (mut parts, body) = request.into_parts();
        let browser = ConsoleSession::from_request_parts(&mut parts, console).await?;
        let slot = browser.api().admit_upload(&browser.caller()).await;
        let mut request = Request::from_parts(parts, body);
        // This leaves room for base64 and percent-encoding.
        DefaultBodyLimit::max(2 * FILE_BYTES_MAX).apply(&mut request);
        match timeout(UPLOAD_TIMEOUT, ConsoleFormExtractor::from_request(request, console)).await {
            Ok(Ok(ConsoleFormExtractor(form))) => Ok(UploadForm { browser, form, _slot: slot }),
            Ok(Err(problem)) if problem.status == StatusCode::PAYLOAD_TOO_LARGE => Err(too_large()),
            Ok(Err(problem)) => Err(problem),
            Err(_) => Err(Problem::new(StatusCode::REQUEST_TIMEOUT, "The upload took too long. Repeat it.")),
        }
    }
}

fn too_large() -> Problem {
    let text = format!("The file is larger than the limit of {} MiB.", FILE_BYTES_MAX >> 20);
    Problem::new(StatusCode::PAYLOAD_TOO_LARGE, text)
}

/// The values of [`fields`].
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Upload {
    #[serde(alias = "certificate")]
    pasted: String,
    /// In base64.
    file: String,
}

impl Upload {
    pub(super) fn is_empty(&self) -> bool {
        self.file.is_empty() && self.pasted.trim().is_empty()
    }

    /// Returns the content. Pasted base64 without BEGIN and END lines becomes a PEM block with this `label`.
    pub(super) fn bytes(&self, label: &str) -> Result<Vec<u8>, Problem> {
        let pasted = revoq_proto::input::normalized(&self.pasted);
        let text = pasted.trim();
        let bytes = match text {
            _ if !self.file.is_empty() => BASE64_STANDARD
                .decode(&self.file)
                .map_err(|_| Problem::invalid("The file was damaged in transit. Choose it again."))?,
            "" => return Err(Problem::invalid("Paste the text, or choose a file that is not empty.")),
            _ if text.contains("-----") => text.into(),
            _ => format!("-----BEGIN {label}-----\n{text}\n-----END {label}-----\n").into(),
        };
        if bytes.len() > FILE_BYTES_MAX {
            return Err(too_large());
        }
        if String::from_utf8_lossy(&bytes).contains(&format!("{}-----", pem::PRIVATE_KEY)) {
            return Err(Problem::invalid(
                "This contains a private key, which should stay with its owner. Remove it.",
            ));
        }
        Ok(bytes)
    }
}

/// Renders a text area and a file chooser. The script keeps only the one that was used last.
pub(super) fn fields(title: &str, label: &str) -> Html {
    html! {
        div .upload {
            label {
                (title) " (PEM)"
                textarea name="pasted" rows="8" spellcheck="false" placeholder={ "-----BEGIN " (label) "-----" } {}
            }
            label .file {
                "Or choose a file in PEM or DER, of up to " (FILE_BYTES_MAX >> 20) " MiB"
                input type="file" data-bytes-max=(FILE_BYTES_MAX);
            }
            input type="hidden" name="file";
        }
    }
}

/// Renders the field with which a confirmation returns the file of its dry run.
pub(super) fn hidden(bytes: &[u8]) -> Html {
    html! { input type="hidden" name="file" value=(BASE64_STANDARD.encode(bytes)); }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_kept_exactly_up_to_the_limit() {
        let read =
            |bytes: &[u8]| Upload { file: BASE64_STANDARD.encode(bytes), ..Upload::default() }.bytes("A");
        let largest = vec![0xff; FILE_BYTES_MAX];
        assert!(read(&largest).is_ok_and(|bytes| bytes == largest));
        assert!(read(&vec![0; FILE_BYTES_MAX + 1]).is_err_and(|problem| problem.text.contains("4 MiB")));
        assert!(read(b"").is_err_and(|problem| problem.text.contains("not empty")));
    }
}
