//! Collects what a scrape has read as metric families of the crate `prometheus`, which encodes them.
//!
//! The values are counted elsewhere (`replica::Metrics`, metrics.rs), so there is no registry.

use std::fmt::{Display, Write as _};

use prometheus::{
    TextEncoder,
    proto::{self, LabelPair, Metric, MetricFamily, MetricType},
};
use replica::Durations;

/// Names and values.
pub(super) type Labels<'a> = [(&'a str, &'a dyn Display)];

/// The value of a sample.
pub(super) trait Number {
    fn to_f64(self) -> f64;
}

macro_rules! numbers {
    ($($number:ty),*) => {$(
        impl Number for $number {
            fn to_f64(self) -> f64 {
                self as f64
            }
        }
    )*};
}
numbers!(u8, u32, u64, usize, i32, i64, f64);

#[derive(Default)]
pub(super) struct Page {
    families: Vec<MetricFamily>,
}

impl Page {
    /// Begins the family that the following samples belong to.
    pub(super) fn family(&mut self, name: &str, kind: MetricType, help: &str) {
        let mut family = MetricFamily::default();
        family.set_name(name.to_owned());
        family.set_help(help.to_owned());
        family.set_field_type(kind);
        self.families.push(family);
    }

    /// One series of a counter or a gauge.
    pub(super) fn sample(&mut self, labels: &Labels<'_>, value: impl Number) {
        let (mut counter, mut gauge) = (proto::Counter::default(), proto::Gauge::default());
        let value = value.to_f64();
        counter.set_value(value);
        gauge.set_value(value);
        // The encoder takes the one that the family's type names.
        let mut metric = Metric::from_gauge(gauge);
        metric.set_counter(counter);
        self.add(labels, metric);
    }

    /// One series of a histogram.
    pub(super) fn buckets(&mut self, labels: &Labels<'_>, durations: &Durations) {
        self.add(labels, histogram(durations, 1.0));
    }

    pub(super) fn counter(&mut self, name: &str, help: &str, value: impl Number) {
        self.family(name, MetricType::COUNTER, help);
        self.sample(&[], value);
    }

    pub(super) fn gauge(&mut self, name: &str, help: &str, value: impl Number) {
        self.family(name, MetricType::GAUGE, help);
        self.sample(&[], value);
    }

    pub(super) fn histogram(&mut self, name: &str, help: &str, durations: &Durations) {
        self.family(name, MetricType::HISTOGRAM, help);
        self.buckets(&[], durations);
    }

    /// A histogram whose bounds and sum are in milliseconds.
    pub(super) fn milliseconds(&mut self, name: &str, help: &str, durations: &Durations) {
        self.family(name, MetricType::HISTOGRAM, help);
        self.add(&[], histogram(durations, 1000.0));
    }

    fn add(&mut self, labels: &Labels<'_>, mut metric: Metric) {
        let pairs = labels.iter().map(|(name, value)| {
            let mut pair = LabelPair::default();
            pair.set_name((*name).to_owned());
            pair.set_value(value.to_string());
            pair
        });
        metric.set_label(pairs.collect());
        self.families.last_mut().expect("a sample follows its family").mut_metric().push(metric);
    }

    pub(super) fn encode(&self) -> String {
        let mut text = String::new();
        for family in &self.families {
            // The encoder refuses a family without samples. It is listed, so that a reader sees that it is served.
            if TextEncoder.encode_utf8(std::slice::from_ref(family), &mut text).is_err() {
                let (name, kind) = (family.name(), format!("{:?}", family.get_field_type()).to_lowercase());
                // Writing to a String cannot fail.
                let _ = writeln!(text, "# HELP {name} {}\n# TYPE {name} {kind}", family.help());
            }
        }
        text
    }
}

fn histogram(durations: &Durations, scale: f64) -> Metric {
    let mut below = 0;
    let buckets = durations.bounds_s.iter().zip(&durations.counts).map(|(bound_s, count)| {
        below += count;
        let mut bucket = proto::Bucket::default();
        bucket.set_upper_bound(bound_s * scale);
        bucket.set_cumulative_count(below);
        bucket
    });
    let mut histogram = proto::Histogram::default();
    histogram.set_bucket(buckets.collect());
    histogram.set_sample_count(durations.count());
    histogram.set_sample_sum(durations.sum_s * scale);
    let mut metric = Metric::default();
    metric.set_histogram(histogram);
    metric
}
