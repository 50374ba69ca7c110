//! Event counters for simulation runs.

use std::fmt;
use std::ops::AddAssign;

use crate::totals::totals;

totals! {
    connected: "connections",
    resumed: "sessions resumed",
    taken_over: "taken over",
    published: "messages",
    trusted: "acknowledged without the log",
    delivered: "delivered",
    subscribed: "subscriptions",
    retained: "retained messages delivered",
in_flight: "in flight at UNSUBSCRIBE",
wills: "wills",
    purged: "credentials revoked",
    elections: "leader changes",
    streams_resumed: "streams resumed",
    kills: "broker nodes killed",
    cuts: "links cut",
    entries: "entries",
    steps: "steps",
}
