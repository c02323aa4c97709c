//! One entry of the catalogue.

use rivven_core_types::RpcKind;

/// The built-in request kinds are below this number.
const USER_KINDS_FROM: u16 = RpcKind::user(0).0;

/// The type of a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum MetricKind {
    /// A count that only increases.
    Counter,
    /// A current value.
    Gauge,
    /// A distribution. [`super::install`] gives it buckets if its name ends in `_seconds`, and
    /// quantiles otherwise.
    Histogram,
}

/// The name, type, labels and help text of a metric.
#[derive(Debug)]
pub struct Metric {
    pub(super) name: &'static str,
    pub(super) kind: MetricKind,
    pub(super) labels: &'static [Label],
    pub(super) help: &'static str,
}

/// A label's name, and the values that are known before the first event.
#[derive(Debug)]
pub(super) struct Label(pub(super) &'static str, pub(super) Values);

#[derive(Debug)]
pub(super) enum Values {
    /// These values, separated by spaces.
    Words(&'static str),
    /// The names of the built-in request kinds.
    RequestKinds,
    /// None is known, or none needs to be because the metric is no counter.
    Any,
}

impl Values {
    fn known(&self) -> Vec<&'static str> {
        match self {
            Self::Words(words) => words.split_whitespace().collect(),
            Self::RequestKinds => (0..USER_KINDS_FROM)
                .map(|kind| RpcKind(kind).name())
                .filter(|name| *name != "unknown")
                .collect(),
            Self::Any => Vec::new(),
        }
    }
}

impl Metric {
    /// The name in a scrape.
    pub const fn name(&self) -> &'static str {
        self.name
    }

    /// The type.
    pub const fn kind(&self) -> MetricKind {
        self.kind
    }

    /// The names of the labels.
    pub fn labels(&self) -> impl Iterator<Item = &'static str> {
        self.labels.iter().map(|label| label.0)
    }

    /// One line that says what is measured.
    pub const fn help(&self) -> &'static str {
        self.help
    }

    pub(super) fn register(&self) {
        // The node computes the process metrics for each scrape, without the recorder.
        if self.name.starts_with("process_") {
            return;
        }
        match self.kind {
            MetricKind::Gauge => metrics::describe_gauge!(self.name, self.help),
            MetricKind::Histogram => metrics::describe_histogram!(self.name, self.help),
            MetricKind::Counter => {
                metrics::describe_counter!(self.name, self.help);
                for labels in self.known_series() {
                    metrics::counter!(self.name, labels).increment(0);
                }
            }
        }
    }

    /// Every combination of the known label values.
    fn known_series(&self) -> Vec<Vec<metrics::Label>> {
        let mut series = vec![Vec::new()];
        for Label(name, values) in self.labels {
            let values = values.known();
            let extended = series.iter().flat_map(|labels| {
                let with =
                    |value| [labels.as_slice(), &[metrics::Label::new(*name, value)]].concat();
                values.iter().copied().map(with)
            });
            series = extended.collect();
        }
        series
    }
}
