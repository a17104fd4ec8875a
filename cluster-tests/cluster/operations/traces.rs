//! Tests that exported OpenTelemetry traces follow a request across regions.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::Router;
use axum::body::Bytes;
use axum::http::StatusCode;
use axum::routing::post;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::trace::v1::Span;
use opentelemetry_proto::tonic::trace::v1::span::SpanKind;
use prost::Message;
use reqwest::Method;
use roadstead::util::tasks::Tasks;

use crate::harness::client::Image;
use crate::harness::cluster::Cluster;
use crate::harness::wait::eventually;

/// Received spans, each with the region that exported it.
type ReceivedSpans = Arc<Mutex<Vec<(String, Span)>>>;

/// Starts a mock OTLP collector. Returns its URL and the spans that it receives.
async fn start_collector() -> (String, ReceivedSpans) {
    let received = ReceivedSpans::default();
    let sink = received.clone();
    let handle_export = move |body: Bytes| async move {
        let request = ExportTraceServiceRequest::decode(body).unwrap();
        for node_spans in request.resource_spans {
            let attributes = node_spans.resource.unwrap().attributes;
            let region = attributes.iter().find(|pair| pair.key == "cloud.region");
            let region = format!("{:?}", region.unwrap().value);
            let spans = node_spans
                .scope_spans
                .into_iter()
                .flat_map(|part| part.spans);
            let spans = spans.map(|span| (region.clone(), span));
            sink.lock().unwrap().extend(spans);
        }
        StatusCode::OK
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let app = Router::new().route("/v1/traces", post(handle_export));
    Tasks::new().spawn(async { axum::serve(listener, app).await });
    (url, received)
}

#[tokio::test(flavor = "multi_thread")]
async fn trace_follows_push_across_regions() {
    let (url, received) = start_collector().await;
    let export_delay = ("OTEL_BSP_SCHEDULE_DELAY", "100");
    let cluster =
        Cluster::start_with(3, &[("ROADSTEAD_TRACES__COLLECTOR", &url), export_delay]).await;
    let follower = (cluster.leader().await + 1) % 3;
    let client = cluster.client(follower);
    let image = Image::small("traced");
    client.push("traced/app", "v1", &image).await.unwrap();

    // The registry continues the trace that the client started.
    let (trace, caller) = ("4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7");
    let put = client.request(Method::PUT, "/v2/traced/app/manifests/v2");
    let put = put.header("traceparent", format!("00-{trace}-{caller}-01"));
    let put = put.header("content-type", "application/vnd.oci.image.manifest.v1+json");
    let put = put.body(image.manifest.clone()).send().await.unwrap();
    assert_eq!(put.status(), 201);

    let spans = eventually("spans of two regions", Duration::from_secs(20), || async {
        let received = received.lock().unwrap();
        let in_trace = received
            .iter()
            .filter(|(_, span)| hex::encode(&span.trace_id) == trace);
        let spans: Vec<(String, Span)> = in_trace.cloned().collect();
        let has_span = |name| spans.iter().any(|(_, span)| span.name == name);
        let both = has_span("put-manifest") && has_span("/roadstead.peer.v1.Metadata/Propose");
        both.then_some(spans)
    })
    .await;
    let (request_region, request) = spans
        .iter()
        .find(|(_, span)| span.name == "put-manifest")
        .unwrap();
    assert_eq!(hex::encode(&request.parent_span_id), caller);
    let attributes = format!("{:?}", request.attributes);
    assert!(
        attributes.contains("traced/app") && attributes.contains("201"),
        "{attributes}"
    );
    let proposed = spans
        .iter()
        .find(|(_, span)| span.name.ends_with("Propose"));
    let (leader_region, proposed) = proposed.unwrap();
    assert_eq!(proposed.parent_span_id, request.span_id);
    assert_ne!(request_region, leader_region);
    // Collectors use the span kind to identify requests to a service.
    assert_eq!(request.kind(), SpanKind::Server);
    assert_eq!(proposed.kind(), SpanKind::Server);
}
