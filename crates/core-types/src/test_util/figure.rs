//! Benchmark output: one measurement per line, in the format that `cargo xtask bench` collects.

use std::io::Write as _;

/// The target for a measured value.
#[derive(Debug, Clone, Copy, PartialEq)]
#[doc(hidden)]
pub enum Target {
    /// A lower bound, for rates.
    AtLeast(f64),
    /// An upper bound, for times, sizes and counts of unwanted events.
    AtMost(f64),
}

impl Target {
    const fn value(self) -> f64 {
        match self {
            Self::AtLeast(value) | Self::AtMost(value) => value,
        }
    }

    fn is_met_by(self, found: f64) -> bool {
        match self {
            Self::AtLeast(least) => found >= least,
            Self::AtMost(most) => found <= most,
        }
    }
}

/// A measured value, with its target and baseline.
#[derive(Debug, Clone, Copy)]
#[doc(hidden)]
pub struct Figure<'a> {
    /// The benchmark case.
    pub case: &'a str,
    /// What was measured.
    pub metric: &'a str,
    /// The value.
    pub value: f64,
    /// The unit of the value, the target and the baseline.
    pub unit: &'a str,
    /// The target, if there is one.
    pub target: Option<Target>,
    /// The comparable value for the raw hardware or for another implementation.
    pub baseline: Option<f64>,
}

impl<'a> Figure<'a> {
    /// Creates a figure without a baseline.
    pub const fn new(
        case: &'a str,
        metric: &'a str,
        value: f64,
        unit: &'a str,
        target: Option<Target>,
    ) -> Self {
        Self {
            case,
            metric,
            value,
            unit,
            target,
            baseline: None,
        }
    }

    /// Formats the figure as a JSON object.
    pub fn line(&self) -> String {
        let mut line = format!(
            r#"{{"case":{:?},"metric":{:?},"value":{:.3},"unit":{:?}"#,
            self.case, self.metric, self.value, self.unit
        );
        if let Some(target) = self.target {
            let (value, ok) = (target.value(), target.is_met_by(self.value));
            line += &format!(r#","target":{value},"ok":{ok}"#);
        }
        if let Some(baseline) = self.baseline {
            line += &format!(r#","baseline":{baseline:.3}"#);
            if baseline > 0.0 {
                line += &format!(r#","ratio":{:.3}"#, self.value / baseline);
            }
        }
        line + "}"
    }

    /// Prints the line. Write errors are ignored, because they mean that the reader has exited.
    pub fn print(&self) {
        drop(writeln!(std::io::stdout(), "{}", self.line()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_figure_is_judged_by_the_sense_of_its_target() {
        let figure = |value, target| Figure {
            case: "echo",
            metric: "rate",
            value,
            unit: "req/s",
            target: Some(target),
            baseline: Some(4.0),
        };
        assert_eq!(
            figure(2.0, Target::AtLeast(3.0)).line(),
            r#"{"case":"echo","metric":"rate","value":2.000,"unit":"req/s","target":3,"ok":false,"baseline":4.000,"ratio":0.500}"#
        );
        assert!(
            figure(2.0, Target::AtMost(3.0))
                .line()
                .contains(r#""ok":true"#)
        );
        let bare = Figure {
            target: None,
            baseline: Some(0.0),
            ..figure(1.0, Target::AtMost(0.0))
        };
        assert!(!bare.line().contains("ok") && !bare.line().contains("ratio"));
    }
}
