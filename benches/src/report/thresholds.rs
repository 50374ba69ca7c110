//! Upper limits on figures, which decide the exit status.

use anyhow::{Result, ensure};

/// The limit on CPU time per delivery, relative to another release.
pub(crate) const CPU_RATIO_MAX: f64 = 1.25;

/// The name, value and upper limit of a figure.
pub(crate) type Limit = (String, f64, f64);

/// Limits a time, or a ratio of times, that noise can push above `limit`. It is missed only if every run misses it.
pub(crate) fn best_run(name: &str, runs: impl IntoIterator<Item = f64>, limit: f64) -> Option<Limit> {
    Some((format!("{name}, best run"), runs.into_iter().reduce(f64::min)?, limit))
}

/// Thresholds are optional, because they hold only for an optimized build on an otherwise idle machine.
#[derive(clap::Args, Clone, Copy, Debug)]
pub(crate) struct Thresholds {
    /// Fail if a figure misses its threshold.
    #[arg(long)]
    check: bool,
}

impl Thresholds {
    pub(crate) const ALWAYS: Thresholds = Thresholds { check: true };

    /// Takes the name, value and upper limit of each figure. The verdicts go to standard error, so that the JSON
    /// remains the last line of standard output.
    pub(crate) fn check(self, figures: &[(impl AsRef<str>, f64, f64)]) -> Result<()> {
        let mut missed = Vec::new();
        for (name, value, limit) in figures.iter().filter(|_| self.check) {
            let name = name.as_ref();
            let is_met = value <= limit;
            eprintln!("{:<6} {name}: {value:.2}, at most {limit}", if is_met { "met" } else { "MISSED" });
            missed.extend((!is_met).then_some(name));
        }
        ensure!(missed.is_empty(), "these thresholds were missed: {}", missed.join("; "));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_misses_its_limit_only_if_every_run_does() {
        for (runs, is_ok) in [([1.5, 1.0, 1.3], true), ([1.5, 1.2, 1.3], false), ([f64::NAN; 3], false)] {
            assert_eq!(Thresholds::ALWAYS.check(best_run("time", runs, 1.1).as_slice()).is_ok(), is_ok);
        }
    }

    #[test]
    fn a_checked_figure_fails_if_it_is_too_high_or_undefined() {
        for (check, value, is_ok) in
            [(true, 2.0, true), (true, 2.1, false), (true, f64::NAN, false), (false, 9.0, true)]
        {
            let result = Thresholds { check }.check(&[("time", value, 2.0), ("lost", 0.0, 0.0)]);
            assert_eq!(result.is_ok(), is_ok, "{check} {value}");
        }
    }
}
