//! Extractors and response types of the console's handlers.

use axum::extract::rejection::{FormRejection, PathRejection, QueryRejection};
use axum::extract::{FromRequest, FromRequestParts};
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{self, IntoResponse, Response};
use maud::{Html, html};
use revoq_api::ApiError;

use super::{WebConsoleState, layout, parts, sso};
use crate::status::http_code;

/// The result of a handler that returns HTML.
pub(super) type HtmlResult = Result<response::Html<String>, Problem>;

pub(super) fn html_response(markup: Html) -> HtmlResult {
    Ok(response::Html(markup.into_string()))
}

/// The path parameters.
#[derive(FromRequestParts)]
#[from_request(via(axum::extract::Path), rejection(Problem))]
pub(super) struct ConsolePathExtractor<T>(pub(super) T);

/// The query parameters.
#[derive(FromRequestParts)]
#[from_request(via(axum::extract::Query), rejection(Problem))]
pub(super) struct ConsoleQueryExtractor<T>(pub(super) T);

/// The form body.
#[derive(FromRequest)]
#[from_request(via(axum::extract::Form), rejection(Problem))]
pub(super) struct ConsoleFormExtractor<T>(pub(super) T);

/// An error page with an optional remedy.
#[derive(Clone, Debug)]
pub(super) struct Problem {
    pub(super) status: StatusCode,
    pub(super) text: String,
    remedy: Option<String>,
    /// The console's URL, if the page offers single sign-on.
    sso_url: Option<String>,
}

impl Problem {
    pub(super) fn new(status: StatusCode, text: impl Into<String>) -> Problem {
        Problem { status, text: text.into(), remedy: None, sso_url: None }
    }

    /// The error for a form that is filled in wrongly.
    pub(super) fn invalid(text: impl Into<String>) -> Problem {
        Problem::new(StatusCode::BAD_REQUEST, text)
    }

    /// Offers single sign-on, if it is configured.
    pub(super) fn with_sign_in(self, console: &WebConsoleState) -> Problem {
        Problem { sso_url: console.api.sso_console_url(), ..self }
    }

    /// Renders the error as a page fragment.
    pub(super) fn render_fragment(&self) -> Html {
        self.render_with(&parts::prose)
    }

    /// Like [`Problem::render_fragment`], with a function that renders each sentence.
    pub(super) fn render_with(&self, prose: &dyn Fn(&str) -> Html) -> Html {
        html! {
            div .problem role="alert" {
                p { (prose(&self.text)) }
                @if let Some(remedy) = &self.remedy { p { (prose(&sentence(remedy))) } }
            }
        }
    }
}

impl From<ApiError> for Problem {
    fn from(error: ApiError) -> Problem {
        Problem {
            status: http_code(error.code()),
            text: sentence(error.message()),
            sso_url: None,
            remedy: error.details.remedy.clone().filter(|remedy| !error.message().contains(remedy.as_str())),
        }
    }
}

macro_rules! rejections {
    ($($Rejection:ty),*) => {
        $(impl From<$Rejection> for Problem {
            fn from(rejection: $Rejection) -> Problem {
                Problem::new(rejection.status(), sentence(&rejection.body_text()))
            }
        })*
    };
}
rejections!(FormRejection, PathRejection, QueryRejection);

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let is_signed_out = self.status == StatusCode::UNAUTHORIZED || self.sso_url.is_some();
        let title = if is_signed_out { "Sign in" } else { "Request failed" };
        let page = layout::bare(
            title,
            html! {
                (self.render_fragment())
                @if is_signed_out {
                    (sso::button(self.sso_url.as_deref()))
                    p { "With an administrator certificate, run this command and open the link that it prints:" }
                    (parts::command("revoqctl console"))
                } @else {
                    p { a href="/" { "Back to the overview" } }
                }
            },
        );
        let mut response = (self.status, response::Html(page.into_string())).into_response();
        if self.status == StatusCode::SERVICE_UNAVAILABLE {
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
        }
        response.extensions_mut().insert(self);
        response
    }
}

/// Capitalizes and punctuates an error message. Messages are lower case so that they can be nested.
pub(super) fn sentence(text: &str) -> String {
    let mut characters = text.chars();
    // A URL or the name of a setting keeps its case.
    let starts_with_name =
        text.split(' ').next().is_some_and(|word| word.contains('_') || word.contains("://"));
    let first = if starts_with_name { None } else { characters.next() };
    let first = first.map_or_default(|first| first.to_uppercase().to_string());
    let end = if text.ends_with(['.', '?', '!', ':']) { "" } else { "." };
    format!("{first}{}{end}", characters.as_str())
}
