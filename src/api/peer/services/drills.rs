//! The `Drills` gRPC service, which simulates a fault on this node during a failure drill.

use std::time::Duration;

use tonic::{Request, Response, Status};

use crate::api::peer::services::request::Reply;
use crate::cluster::simulated_faults::simulate_fault;
use crate::model::proto::peer::v1 as pb;
use crate::model::proto::peer::v1::drills_server::Drills;
use crate::net::peers::Peers;
use crate::registry::Registry;

pub struct DrillsService {
    pub peers: Peers,
    /// `None` on a witness.
    pub registry: Option<Registry>,
}

#[tonic::async_trait]
impl Drills for DrillsService {
    /// Starts or renews the isolation for `for_ms` milliseconds, or ends it if that is 0.
    async fn cut_off(&self, request: Request<pb::CutOffRequest>) -> Reply<pb::CutOffResponse> {
        let request = request.into_inner();
        let isolation = self.peers.isolation();
        let was_isolated = isolation.is_active();
        match request.for_ms {
            0 => isolation.heal(&request.drill),
            ms => {
                let duration = Duration::from_millis(ms);
                let isolated = isolation.isolate(&request.drill, request.clients, duration);
                isolated.map_err(Status::failed_precondition)?;
            }
        }
        if was_isolated != isolation.is_active() {
            let (drill, is_cut_off) = (request.drill, !was_isolated);
            let action = if is_cut_off {
                "isolated"
            } else {
                "reconnected"
            };
            tracing::warn!(drill, is_cut_off, "a drill {action} this node");
        }
        Ok(Response::new(pb::CutOffResponse {}))
    }

    /// Starts or renews a partial failure for `for_ms` milliseconds, or ends it if that is 0.
    async fn simulate_fault(
        &self,
        request: Request<pb::SimulateFaultRequest>,
    ) -> Reply<pb::SimulateFaultResponse> {
        simulate_fault(&self.peers, self.registry.as_ref(), request.get_ref())
            .map_err(Status::failed_precondition)?;
        Ok(Response::new(pb::SimulateFaultResponse {}))
    }
}
