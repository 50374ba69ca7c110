//! Shows the error of a signed-in viewer with the menu, and with links to the pages that its advice names.

use std::sync::{Arc, OnceLock};

use axum::extract::Request;
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::Response;
use maud::html;

use super::layout::MenuItem;
use super::signed_in::ConsoleSession;
use super::{Problem, link, remedy};

/// The session of a request, once its handler has authenticated it.
#[derive(Clone, Default)]
pub(super) struct Viewer(pub(super) Arc<OnceLock<ConsoleSession>>);

pub(super) async fn with_navigation(mut request: Request, next: Next) -> Response {
    let viewer = Viewer::default();
    let back = link::back(request.headers());
    request.extensions_mut().insert(viewer.clone());
    let mut response = next.run(request).await;
    let problem = response.extensions_mut().remove::<Problem>();
    let problem = problem.filter(|problem| problem.status != StatusCode::UNAUTHORIZED);
    if let Some((problem, browser)) = problem.zip(viewer.0.get()) {
        let content = html! {
            (problem.render_with(&|text| remedy::in_selected_tenant(browser, text)))
            @if let Some(back) = back { p .actions { a .button href=(back) { "Back" } } }
        };
        if let Ok(page) = browser.page(MenuItem::Error, "Request failed", content) {
            *response.body_mut() = page.0.into();
        }
    }
    response
}
