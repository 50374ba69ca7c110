//! The routes that set up devices and their credentials.

use axum::Router;
use axum::routing::{get, post};

use super::{
    WebConsoleState, authorities, device_password, device_token, dismissal, expiring, import, labels,
    new_device, register, selection, suspensions,
};

pub(super) fn router() -> Router<WebConsoleState> {
    Router::new()
        .route("/new-device", get(new_device::page).post(new_device::create))
        .route("/labels/{tenant}/{name}", get(labels::page).post(labels::save))
        .route("/token/{tenant}/{name}", get(device_token::page).post(device_token::create))
        .route("/password/{tenant}/{name}", get(device_password::page).post(device_password::set))
        .route("/dismiss/{tenant}/{name}", post(dismissal::dismiss))
        .route("/import", get(import::page).post(import::import))
        .route("/register", get(register::page_for_any_device))
        .route("/register/{tenant}/{name}", get(register::page).post(register::register))
        .route("/selection", get(selection::preview).post(selection::preview))
        .route("/selection/apply", post(selection::apply))
        .route("/undo", post(suspensions::undo))
        .route("/authorities", get(authorities::page))
        .route("/trust", get(authorities::trust::page).post(authorities::trust::trust))
        .route("/registration", get(authorities::registration::page).post(authorities::registration::set))
        .route("/crl", get(authorities::crl::page).post(authorities::crl::add))
        .route("/expiring", get(expiring::page))
}
