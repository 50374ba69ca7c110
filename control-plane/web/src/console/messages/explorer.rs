//! The frame of the topic tree, which live and retained messages share. The script fills it in.

use maud::{Html, html};
use revoq_api::AdminAction;

use crate::console::signed_in::ConsoleSession;
use crate::console::tenant_switcher;

/// A topic tree and the sources of its messages.
pub(super) struct Explorer<'a> {
    pub(super) tenant: &'a str,
    /// The URL of the stream of live messages.
    pub(super) live: Option<String>,
    /// The URL of the retained messages.
    pub(super) retained: Option<String>,
    /// The position after which the retained messages start.
    pub(super) cursor: &'a str,
}

impl Explorer<'_> {
    pub(super) fn render(&self, browser: &ConsoleSession) -> Html {
        let is_live = self.live.is_some();
        html! {
            (super::assets())
            div #explorer data-tenant=(self.tenant) data-messages=[&self.live] data-retained=[&self.retained] data-cursor=(self.cursor) {
                div .tools {
                    input #topic-search type="search" aria-label="Search topics and values" placeholder="Search the tree";
                    @if is_live { button #pause type="button" { "Pause" } button #clear type="button" { "Clear" } }
                    span #tree-state role="status" { @if is_live { "Connecting …" } @else { "Loading …" } }
                    span #tree-totals .hint {}
                }
                div #omissions {}
                p #continuation hidden { a { "Show the next retained messages" } }
                div .panes {
                    div .pane {
                        div #topics role="tree" aria-label="Topics" hidden {}
                        p #no-topics .hint {}
                    }
                    (self.details(browser))
                }
                div #topic-charts .charts {}
                (chart_template())
            }
        }
    }

    fn details(&self, browser: &ConsoleSession) -> Html {
        html! {
            section #details .pane aria-label="Selected topic" tabindex="0" {
                p #no-selection .hint { "Select a topic to see its message. In the tree, use the arrow keys and Enter." }
                div #selection hidden {
                    h2 #selected-topic {}
                    div .actions {
                        @if self.live.is_some() { button #publish-here type="button" { "Publish here" } }
                        a #narrow .button { "Only this branch" }
                        @if self.retained.is_some() && browser.may(AdminAction::DeleteRetained) {
                            a #delete-branch .button { "Delete retained" }
                        }
                    }
                    dl #facts {}
                    div #numbers role="group" aria-label="Numbers" {}
                    div #payload .command { pre .payload { code {} } button type="button" data-copy aria-live="polite" { "Copy" } }
                    p #payload-note .hint {}
                    div #history hidden { h3 { "Recent messages" } ol {} }
                }
            }
        }
    }
}

fn chart_template() -> Html {
    html! {
        template #chart-template {
            figure {
                figcaption { span { strong {} " " span .hint {} } button type="button" { "Remove" } }
                div .chart aria-hidden="true" {
                    div .y-axis { span {} span {} }
                    svg viewBox="0 0 300 100" preserveAspectRatio="none" { polyline {} path .latest {} }
                    div .x-axis { time {} time {} }
                }
                p .hint {}
            }
        }
    }
}

/// Renders the form that selects the topic filter.
pub(super) fn filter_form(tenant: &str, filter: &str, submit: &str) -> Html {
    html! {
        form #topic-filter .filter {
            (tenant_switcher::field(tenant))
            label { "Topic filter" input name="filter" value=(filter) size="32" autocapitalize="off" spellcheck="false"; }
            button { (submit) }
        }
    }
}
