//! The measurement matrix: each combination of shape, QoS, transport and pressure.

use clap::ValueEnum;
use serde::Serialize;

use super::TrafficOptions;
use crate::load::TrafficShape;
use crate::servers::Transport;

/// How fast the publishers send.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LoadMode {
    /// As fast as the window allows.
    Saturation,
    /// A fixed number of deliveries per second.
    Rate,
}

/// One combination of shape, QoS, transport and pressure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct TrafficCase {
    pub(crate) shape: TrafficShape,
    pub(super) qos: u8,
    pub(crate) transport: Transport,
    pub(super) pressure: LoadMode,
}

impl TrafficOptions {
    /// Returns all requested combinations.
    pub(crate) fn cases(&self) -> Vec<TrafficCase> {
        let mut cells = Vec::new();
        for pressure in &self.pressures {
            for transport in &self.transports {
                for shape in &self.shapes {
                    for qos in &self.qos {
                        let shape = *shape;
                        let qos = *qos;
                        let transport = *transport;
                        let pressure = *pressure;
                        cells.push(TrafficCase { shape, qos, transport, pressure });
                    }
                }
            }
        }
        cells
    }
}

impl TrafficCase {
    /// Returns a name for use in client identifiers and topics.
    pub(super) fn name(self) -> String {
        format!("{self}").replace([' ', ','], "")
    }
}

impl std::fmt::Display for TrafficCase {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let shape = match self.shape {
            TrafficShape::FanOut => "fan-out",
            TrafficShape::FanIn => "fan-in",
            TrafficShape::Pairs => "pairs",
        };
        let pressure = match self.pressure {
            LoadMode::Saturation => "saturation",
            LoadMode::Rate => "rate",
        };
        write!(f, "{shape}, QoS {}, {}, {pressure}", self.qos, self.transport)
    }
}
