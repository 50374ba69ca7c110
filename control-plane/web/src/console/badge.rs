//! Badges, which show a state as a word, so that colour is never the only cue.

use std::fmt::Display;

use maud::{Html, html};
use revoq_api::view::{NodeState, Reported};
use revoq_credentials::State;
use revoq_proto::v1::FenceState;

/// The colour of a badge.
#[derive(Clone, Copy)]
pub(super) enum Tone {
    Good,
    Open,
    Bad,
    Plain,
}

/// A state that has a badge.
pub(super) trait Badge: Display {
    fn tone(&self) -> Tone;
}

pub(super) fn state(state: &impl Badge) -> Html {
    word(state.tone(), &state.to_string())
}

/// Renders the state that broker nodes enforce for a credential, and the parent that causes it.
pub(super) fn credential(
    own: &Reported<State>,
    effective: Option<&Reported<State>>,
    denied_by: Option<&str>,
) -> Html {
    let shown = effective.unwrap_or(own);
    html! {
        (state(shown))
        @if *shown == State::Inactive { div .hint { "not used yet" } }
        @if let Some(parent) = denied_by { div .hint { "denied by " (parent) } }
    }
}

/// Replaces the stored state: such a device is active, and its certificate is suspended.
pub(super) fn awaiting_approval() -> Html {
    word(Tone::Open, "awaiting approval")
}

pub(super) fn word(tone: Tone, word: &str) -> Html {
    let class = match tone {
        Tone::Good => "good",
        Tone::Open => "open",
        Tone::Bad => "bad",
        Tone::Plain => "plain",
    };
    html! { span .state .(class) { (word) } }
}

impl Badge for State {
    fn tone(&self) -> Tone {
        match self {
            State::Active => Tone::Good,
            State::Inactive => Tone::Plain,
            State::Suspended | State::Revoked | State::Deleted => Tone::Bad,
        }
    }
}

impl Badge for NodeState {
    fn tone(&self) -> Tone {
        match self {
            NodeState::Leader | NodeState::Follower | NodeState::Fresh => Tone::Good,
            NodeState::Learner | NodeState::Stale => Tone::Open,
            NodeState::Unreachable | NodeState::Gone => Tone::Bad,
            NodeState::Fenced => Tone::Plain,
        }
    }
}

impl Badge for FenceState {
    fn tone(&self) -> Tone {
        match self {
            FenceState::Confirmed => Tone::Good,
            FenceState::Waiting | FenceState::Unspecified => Tone::Open,
            FenceState::Unconfirmed => Tone::Bad,
            FenceState::Fenced => Tone::Plain,
        }
    }
}

impl<T: Badge> Badge for Reported<T> {
    fn tone(&self) -> Tone {
        match self {
            Reported::Known(state) => state.tone(),
            Reported::Unknown(_) => Tone::Plain,
        }
    }
}
