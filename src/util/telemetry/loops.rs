//! The metric for background loops that have panicked, which is computed during each scrape.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;

use crate::util::loop_panics::LoopPanics;

const HELP: &str =
    "Whether the background loop has stopped after a panic, or has recently restarted after one";

impl Collector for LoopPanics {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let mut family =
            encoder.encode_descriptor("loop_panicked", HELP, None, MetricType::Gauge)?;
        for panicked in self.current() {
            let labels = [
                ("name", &*panicked.name),
                ("state", panicked.state.as_str()),
            ];
            family.encode_family(&labels)?.encode_gauge(&1_i64)?;
        }
        Ok(())
    }
}
