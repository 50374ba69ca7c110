//! Line plots as inline SVG.

use maud::{Html, html};

/// The edges of the plotting area within the view box.
const LEFT: f64 = 80.0;
const RIGHT: f64 = 770.0;
const TOP: f64 = 40.0;
const BOTTOM: f64 = 270.0;
const LEGEND_SPACING: f64 = 230.0;
/// The color and dash pattern of each series. Either is enough to tell them apart.
const STROKES: [(&str, &str); 3] = [("#1f83c9", "none"), ("#d55e00", "7 4"), ("#009e73", "2 3")];

pub(crate) struct Series {
    pub(crate) label: &'static str,
    pub(crate) points: Vec<(f64, f64)>,
}

/// An axis from zero to its last tick.
pub(crate) struct Axis {
    /// Includes the unit.
    pub(crate) title: &'static str,
    pub(crate) ticks: Vec<(f64, String)>,
}

impl Axis {
    /// Covers the values with up to five steps of 1, 2 or 5 times a power of ten.
    pub(crate) fn linear(title: &'static str, values: impl Iterator<Item = f64>) -> Axis {
        let max = values.fold(1.0, f64::max);
        let power = 10_f64.powf((max / 5.0).log10().floor());
        let mut steps = [1.0, 2.0, 5.0].into_iter().map(|factor| factor * power);
        let step = steps.find(|step| step * 5.0 >= max).unwrap_or(10.0 * power);
        let digits = usize::from(step < 1.0);
        let ticks = (0..=5).map(|n| f64::from(n) * step).take_while(|tick| tick - step < max);
        Axis { title, ticks: ticks.map(|tick| (tick, format!("{tick:.digits$}"))).collect() }
    }

    fn position(&self, value: f64, from: f64, to: f64) -> f64 {
        let max = self.ticks.last().map_or(1.0, |(tick, _)| *tick);
        ((from + (to - from) * value / max) * 10.0).round() / 10.0
    }
}

/// Draws up to three series under a heading.
pub(crate) fn plot(title: &str, x_axis: &Axis, y_title: &'static str, series: &[Series]) -> Html {
    let y_axis = Axis::linear(y_title, series.iter().flat_map(|series| &series.points).map(|(_, y)| *y));
    let x = |value: f64| x_axis.position(value, LEFT, RIGHT);
    let y = |value: f64| y_axis.position(value, BOTTOM, TOP);
    html! {
        h2 { (title) }
        svg viewBox="0 0 800 320" role="img" aria-label=(title) font-size="13" fill="currentColor" {
            @for (tick, label) in &x_axis.ticks {
                line x1=(x(*tick)) x2=(x(*tick)) y1=(TOP) y2=(BOTTOM) stroke="#8884" {}
                text x=(x(*tick)) y=(BOTTOM + 18.0) text-anchor="middle" { (label) }
            }
            @for (tick, label) in &y_axis.ticks {
                line x1=(LEFT) x2=(RIGHT) y1=(y(*tick)) y2=(y(*tick)) stroke="#8884" {}
                text x=(LEFT - 8.0) y=(y(*tick) + 4.0) text-anchor="end" { (label) }
            }
            path d=(format!("M{LEFT} {TOP}V{BOTTOM}H{RIGHT}")) fill="none" stroke="currentColor" {}
            text x=(LEFT.midpoint(RIGHT)) y=(BOTTOM + 42.0) text-anchor="middle" { (x_axis.title) }
            text transform="rotate(-90)" x=(-TOP.midpoint(BOTTOM)) y="14" text-anchor="middle" { (y_axis.title) }
            @for (index, (series, (color, dashes))) in series.iter().zip(STROKES).enumerate() {
                @let legend = LEFT + LEGEND_SPACING * index as f64;
                @let points = series.points.iter().map(|point| format!("{},{}", x(point.0), y(point.1)));
                g fill="none" stroke=(color) stroke-width="2" stroke-dasharray=(dashes) {
                    line x1=(legend) x2=(legend + 26.0) y1="16" y2="16" {}
                    polyline points=(points.collect::<Vec<_>>().join(" ")) {}
                }
                @if let [only] = series.points.as_slice() {
                    circle cx=(x(only.0)) cy=(y(only.1)) r="3" fill=(color) {}
                }
                text x=(legend + 32.0) y="20" { (series.label) }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_are_round_and_cover_the_values() {
        for (max, expected) in
            [(0.0, "0.0 0.2 0.4 0.6 0.8 1.0"), (35.0, "0 10 20 30 40"), (1_001.0, "0 500 1000 1500")]
        {
            let ticks = Axis::linear("", std::iter::once(max)).ticks;
            assert_eq!(ticks.into_iter().map(|(_, label)| label).collect::<Vec<_>>().join(" "), expected);
        }
    }
}
