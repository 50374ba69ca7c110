//! Shows who a policy change would affect.

use maud::{Html, html};
use revoq_api::{PolicyEffect, PolicyPreview};

use super::badge::Tone;
use super::{badge, parts};

pub(super) fn render(tenant: &str, preview: &PolicyPreview) -> Html {
    let rows = preview.devices.iter().map(|(of, name)| [parts::device(tenant, name.as_str()), effect(*of)]);
    let cut = preview
        .cut
        .sessions
        .iter()
        .map(|session| [parts::cell(&session.client_id), parts::cell(&session.device)]);
    html! {
        h2 { "Who is affected" }
        p #effect .lead {
            "This change affects " (parts::grouped(preview.affected)) " of " (parts::counted(preview.examined, "device")) "."
            @if preview.locked_out > 0 { " " (parts::grouped(preview.locked_out)) " will lose the permission to connect." }
        }
        @if preview.is_partial { p .warning { "The tenant has more devices, which were not examined." } }
        @if let Some(of) = preview.anonymous { p #anonymous .warning { "Anonymous clients: " (effect(of)) "." } }
        @if preview.cut.total > 0 {
            p #cut .warning { (parts::counted(preview.cut.total, "connected client")) " will be disconnected." }
        }
        (parts::warnings(&preview.cut.warnings))
        @if preview.affected > 0 { (parts::table("Affected devices", ["Device", "Effect"], rows)) }
        @if preview.affected > preview.devices.len() as u64 { p .hint { "Showing the first " (preview.devices.len()) "." } }
        @if preview.cut.total > 0 { (parts::table("Clients that will be disconnected", ["Client ID", "Device"], cut)) }
        @if preview.cut.total > preview.cut.sessions.len() as u64 { p .hint { "Showing the first " (preview.cut.sessions.len()) "." } }
    }
}

fn effect(effect: PolicyEffect) -> Html {
    match effect {
        PolicyEffect::LockedOut => badge::word(Tone::Bad, "cannot connect"),
        PolicyEffect::Unrestricted => badge::word(Tone::Open, "can use every topic"),
        PolicyEffect::Admitted => badge::word(Tone::Open, "can connect again"),
        PolicyEffect::Changed => parts::cell("different statements or limits apply"),
    }
}
