//! The number of devices online during an event.

use serde::Serialize;

/// Pairs of the seconds since the event began and the devices online, in order.
#[derive(Default, Serialize)]
pub(super) struct Timeline(pub(super) Vec<(f64, f64)>);

impl Timeline {
    /// Returns the longest time without a new maximum. Devices that drop out and return are not progress.
    pub(super) fn longest_stall_s(&self) -> f64 {
        let mut most = 0.0;
        let mut reached_s = 0.0;
        let mut longest_s = 0.0_f64;
        for &(at_s, online) in &self.0 {
            longest_s = longest_s.max(at_s - reached_s);
            if online > most {
                most = online;
                reached_s = at_s;
            }
        }
        longest_s
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_lasts_until_more_devices_are_online_than_before() {
        for (online, expected) in
            [([1, 2, 3, 4], 1.0), ([0, 0, 1, 2], 3.0), ([5, 1, 4, 5], 3.0), ([0; 4], 4.0)]
        {
            let points = (1..).map(f64::from).zip(online.map(f64::from));
            assert_eq!(Timeline(points.collect()).longest_stall_s(), expected, "{online:?}");
        }
    }
}
