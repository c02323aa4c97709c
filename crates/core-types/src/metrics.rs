//! Declares metrics. Each crate declares the ones that it emits in its `metrics.rs`, and exports
//! them as `METRICS`.

use std::marker::PhantomData;

pub use metrics::{Counter, Gauge, Histogram, Unit};
use metrics::{Key, Level, Metadata, SharedString, with_recorder};

/// Declares a crate's metrics, each with its type, name, labels and help text.
///
/// Each becomes a [`Family`] constant, and `METRICS` lists them all. An attribute such as `cfg`
/// applies only to the constant. A metric that nothing emits is dead code.
///
/// ```text
/// declare_metrics! {
///     RELOADS: Counter = "app_reloads_total", [Label::of("outcome", "ok failed")], "Reloads";
/// }
/// RELOADS.with(["ok"]).increment(1);
/// ```
#[macro_export]
macro_rules! declare_metrics {
    (@metric $kind:ident, $name:literal, [$($label:expr),*], $help:literal) => {{
        const LABELS: &[$crate::metrics::Label] = &[$($label),*];
        let kind = $crate::metrics::MetricKind::$kind;
        $crate::metrics::Metric::new(module_path!(), kind, $name, LABELS, $help)
    }};
    ($(
        $(#[$attribute:meta])*
        $family:ident: $kind:ident = $name:literal, [$($label:expr),*], $help:literal;
    )*) => {
        $(
            $(#[$attribute])*
            pub(crate) const $family: $crate::metrics::Family<
                $crate::metrics::$kind,
                { <[&str]>::len(&[$(stringify!($label)),*]) },
            > = $crate::metrics::Family::new({
                const METRIC: $crate::metrics::Metric =
                    $crate::declare_metrics!(@metric $kind, $name, [$($label),*], $help);
                &METRIC
            });
        )*

        /// The metrics that this crate emits.
        pub const METRICS: &[$crate::metrics::Metric] =
            &[$($crate::declare_metrics!(@metric $kind, $name, [$($label),*], $help)),*];
    };
}

pub use crate::declare_metrics;

/// The type of a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum MetricKind {
    /// A count that only increases.
    Counter,
    /// A current value.
    Gauge,
    /// A distribution. The Prometheus recorder of `rivven-cluster` gives it buckets if its name ends
    /// in `_seconds`, and quantiles otherwise.
    Histogram,
}

/// A label's name, and the values that are known before the first event.
#[derive(Debug)]
pub struct Label(&'static str, Values);

#[derive(Debug)]
enum Values {
    Words(&'static str),
    Listed(fn() -> Vec<&'static str>),
}

impl Label {
    /// A label with these values, separated by spaces.
    pub const fn of(name: &'static str, values: &'static str) -> Self {
        Self(name, Values::Words(values))
    }

    /// A label with the values that a function lists.
    pub const fn listed(name: &'static str, values: fn() -> Vec<&'static str>) -> Self {
        Self(name, Values::Listed(values))
    }

    /// A label of which no value is known, or needs to be because the metric is no counter.
    pub const fn open(name: &'static str) -> Self {
        Self::of(name, "")
    }

    fn values(&self) -> Vec<&'static str> {
        match self.1 {
            Values::Words(words) => words.split_whitespace().collect(),
            Values::Listed(list) => list(),
        }
    }
}

/// The name, type, labels and help text of a metric.
#[derive(Debug)]
pub struct Metric {
    module: &'static str,
    name: &'static str,
    kind: MetricKind,
    labels: &'static [Label],
    help: &'static str,
}

impl Metric {
    /// A metric that `module` declares. [`declare_metrics`] calls this.
    pub const fn new(
        module: &'static str,
        kind: MetricKind,
        name: &'static str,
        labels: &'static [Label],
        help: &'static str,
    ) -> Self {
        Self {
            module,
            name,
            kind,
            labels,
            help,
        }
    }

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

    /// The values of `label` that are known before the first event. Others may occur too.
    pub fn label_values(&self, label: &str) -> Vec<&'static str> {
        let found = self.labels.iter().find(|known| known.0 == label);
        found.map(Label::values).unwrap_or_default()
    }

    /// One line that says what is measured.
    pub const fn help(&self) -> &'static str {
        self.help
    }

    /// Gives the current recorder the help text.
    pub fn describe(&self, unit: Option<Unit>) {
        let (name, help) = (self.name.into(), self.help.into());
        with_recorder(|recorder| match self.kind {
            MetricKind::Counter => recorder.describe_counter(name, unit, help),
            MetricKind::Gauge => recorder.describe_gauge(name, unit, help),
            MetricKind::Histogram => recorder.describe_histogram(name, unit, help),
        });
    }

    /// Gives the current recorder the help text, and creates a counter at 0 for every combination
    /// of the known label values. Prometheus sees no increase in a counter that first appears at 1.
    pub fn register(&self) {
        self.describe(None);
        if self.kind != MetricKind::Counter {
            return;
        }
        let mut series = vec![Vec::new()];
        for label in self.labels {
            let values = label.values();
            let extended = series.iter().flat_map(|labels| {
                let with =
                    |value| [labels.as_slice(), &[metrics::Label::new(label.0, value)]].concat();
                values.iter().copied().map(with)
            });
            series = extended.collect();
        }
        for labels in series {
            self.counter(labels).increment(0);
        }
    }

    const fn metadata(&self) -> Metadata<'static> {
        Metadata::new(self.module, Level::INFO, Some(self.module))
    }

    fn counter(&self, labels: Vec<metrics::Label>) -> Counter {
        let key = Key::from_parts(self.name, labels);
        with_recorder(|recorder| recorder.register_counter(&key, &self.metadata()))
    }

    fn gauge(&self, labels: Vec<metrics::Label>) -> Gauge {
        let key = Key::from_parts(self.name, labels);
        with_recorder(|recorder| recorder.register_gauge(&key, &self.metadata()))
    }

    fn histogram(&self, labels: Vec<metrics::Label>) -> Histogram {
        let key = Key::from_parts(self.name, labels);
        with_recorder(|recorder| recorder.register_histogram(&key, &self.metadata()))
    }

    /// Pairs each label with its value.
    fn labelled(&self, values: &mut dyn Iterator<Item = SharedString>) -> Vec<metrics::Label> {
        let mut labels = Vec::with_capacity(self.labels.len());
        let pairs = self.labels().zip(values);
        labels.extend(pairs.map(|(name, value)| metrics::Label::new(name, value)));
        labels
    }
}

/// A declared metric with `N` labels, whose series have the handle `H`. Getting a handle looks it
/// up in the recorder, so a hot path keeps its handles.
#[derive(Debug)]
pub struct Family<H, const N: usize>(&'static Metric, PhantomData<fn() -> H>);

impl<H, const N: usize> Family<H, N> {
    /// The family of a metric with this type and `N` labels. [`declare_metrics`] calls this.
    pub const fn new(metric: &'static Metric) -> Self {
        Self(metric, PhantomData)
    }

    /// The declaration.
    pub const fn metric(&self) -> &'static Metric {
        self.0
    }
}

macro_rules! handles {
    ($($handle:ident from $look_up:ident),*) => {$(
        impl Family<$handle, 0> {
            /// The only series.
            pub fn get(&self) -> $handle {
                self.0.$look_up(Vec::new())
            }
        }

        impl<const N: usize> Family<$handle, N> {
            /// The series with these values, in the order of the declared labels.
            pub fn with(&self, values: [impl Into<SharedString>; N]) -> $handle {
                self.0.$look_up(self.0.labelled(&mut values.into_iter().map(Into::into)))
            }
        }
    )*};
}

handles!(Counter from counter, Gauge from gauge, Histogram from histogram);
