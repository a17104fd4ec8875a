//! Checks that each region provides its expected service while faults are in effect. No request is
//! retried.

use std::time::Instant;

use futures_util::future::join_all;
use reqwest::StatusCode;

use super::expectation::Service;
use super::images::{Class, Layer, Pull};
use super::report::Report;
use super::requests::send;
use super::workload::Workload;
use crate::harness::client::Client;
use crate::harness::cluster::Cluster;

/// Pushes a signed image and moves the shared tags in each region that must accept pushes. Then
/// reads the tags, and pulls one of those images, in each region that must serve current pulls.
pub async fn check_availability(
    cluster: &Cluster,
    expected: &[Service],
    workload: &Workload,
    report: &Report,
) {
    let regions_with = |service| (0..expected.len()).filter(move |i| expected[*i] >= service);

    join_all(regions_with(Service::Liveness).map(|i| {
        let client = Client::new(&cluster.ops(i));
        let live = async move { send(client.get("/livez")).await?.require(StatusCode::OK) };
        probe(report, "required liveness checks", i, live)
    }))
    .await;

    let pushed = join_all(regions_with(Service::Pushes).map(|i| {
        probe(report, "required pushes", i, async move {
            let client = cluster.client(i);
            let image = workload.images.push(&client, Class::Release, Layer::Small);
            let [local, linearizable] = &workload.tags;
            let (id, (), ()) = tokio::try_join!(
                image,
                local.write(&client, i),
                linearizable.write(&client, i)
            )?;
            Ok((i, id))
        })
    }))
    .await;
    let pushed: &Vec<(usize, usize)> = &pushed.into_iter().flatten().collect();

    join_all(regions_with(Service::CurrentPulls).map(|i| {
        probe(report, "required current pulls", i, async move {
            let client = cluster.client(i);
            for tag in &workload.tags {
                tag.read(&client, i)
                    .await
                    .map_err(|error| format!("tag read: {error}"))?;
            }
            // Each region pulls the image of the next one.
            let Some((_, id)) = pushed
                .iter()
                .find(|(origin, _)| *origin > i)
                .or(pushed.first())
            else {
                return Ok(());
            };
            match workload.images.pull(&client, i, *id, false).await {
                Pull::Current => Ok(()),
                pull => Err(format!("{}: {pull:?}", workload.images.entry(*id).tag)),
            }
        })
    }))
    .await;
}

/// Runs requests that must succeed, and reports a violation if they fail.
async fn probe<T>(
    report: &Report,
    subject: &'static str,
    region: usize,
    requests: impl Future<Output = Result<T, String>>,
) -> Option<T> {
    let started = Instant::now();
    let result = requests.await;
    let duration = started.elapsed();
    report.count(subject, if result.is_ok() { "served" } else { "failed" });
    match &result {
        Ok(_) => {
            report.measure(subject, duration);
            report.log(format!(
                "r{} served {subject} in {duration:.1?}",
                region + 1
            ));
        }
        Err(error) => report.violation(format!(
            "r{} failed {subject} after {duration:.1?}: {error}",
            region + 1
        )),
    }
    result.ok()
}
