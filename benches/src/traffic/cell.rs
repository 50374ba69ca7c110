//! The measurement matrix: each combination of shape, QoS, transport and pressure.

use clap::ValueEnum;
use serde::Serialize;

use super::Traffic;
use crate::load::Shape;
use crate::servers::Transport;

/// How fast the publishers send.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Pressure {
    /// As fast as the window allows.
    Saturation,
    /// A fixed number of deliveries per second.
    Rate,
}

/// One combination of shape, QoS, transport and pressure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Cell {
    pub(crate) shape: Shape,
    pub(super) qos: u8,
    pub(crate) transport: Transport,
    pub(super) pressure: Pressure,
}

impl Traffic {
    /// Returns all requested combinations.
    pub(crate) fn cells(&self) -> Vec<Cell> {
        let mut cells = Vec::new();
        for pressure in &self.pressures {
            for transport in &self.transports {
                for shape in &self.shapes {
                    for qos in &self.qos {
                        let (shape, qos, transport, pressure) = (*shape, *qos, *transport, *pressure);
                        cells.push(Cell { shape, qos, transport, pressure });
                    }
                }
            }
        }
        cells
    }
}

impl Cell {
    /// Returns a name for use in client identifiers and topics.
    pub(super) fn name(self) -> String {
        format!("{self}").replace([' ', ','], "")
    }
}

impl std::fmt::Display for Cell {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let shape = match self.shape {
            Shape::FanOut => "fan-out",
            Shape::FanIn => "fan-in",
            Shape::Pairs => "pairs",
        };
        let pressure = match self.pressure {
            Pressure::Saturation => "saturation",
            Pressure::Rate => "rate",
        };
        write!(f, "{shape}, QoS {}, {}, {pressure}", self.qos, self.transport)
    }
}
