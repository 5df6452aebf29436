//! The metrics of APIServices. Source: kube-aggregator pkg/controllers/status/metrics.

use std::sync::Arc;

use apimachinery::meta;
use apimachinery::views::View;
use apimachinery::views::apiregistrationv1::APIService;
use prometheus::core::{Collector, Desc};
use prometheus::proto::MetricFamily;
use prometheus::{IntCounterVec, IntGaugeVec, Opts};
use storage::object::Object;

#[doc(hidden)]
#[derive(Clone)]
pub struct AvailabilityMetrics {
    unavailable: IntGaugeVec,
    outages: IntCounterVec,
}

impl Default for AvailabilityMetrics {
    fn default() -> AvailabilityMetrics {
        let unavailable =
            Opts::new("aggregator_unavailable_apiservice", "Whether an APIService is unavailable.");
        let outages = Opts::new(
            "aggregator_unavailable_apiservice_total",
            "Times that this server has marked an available APIService as unavailable, by reason.",
        );
        AvailabilityMetrics {
            unavailable: IntGaugeVec::new(unavailable, &["name"]).expect("the names are valid"),
            outages: IntCounterVec::new(outages, &["name", "reason"]).expect("the names are valid"),
        }
    }
}

impl AvailabilityMetrics {
    /// Replaces the gauges by those of these APIServices.
    pub(crate) fn show(&self, services: impl Iterator<Item = Arc<Object>>) {
        self.unavailable.reset();
        for service in services {
            let name = meta::of(service.value()).name();
            self.unavailable.with_label_values(&[name]).set((!is_available(&service)).into());
        }
    }

    /// `service` is the one before its condition is written.
    pub(crate) fn found_unavailable(&self, service: &Object, reason: &str) {
        if is_available(service) {
            self.outages.with_label_values(&[meta::of(service.value()).name(), reason]).inc();
        }
    }
}

fn is_available(service: &Object) -> bool {
    let conditions = APIService::of(service.value()).status().conditions();
    conditions.iter().any(|condition| (condition.type_(), condition.status()) == ("Available", "True"))
}

impl Collector for AvailabilityMetrics {
    fn desc(&self) -> Vec<&Desc> {
        [self.unavailable.desc(), self.outages.desc()].concat()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        [self.unavailable.collect(), self.outages.collect()].concat()
    }
}
