//! `roadstead selftest`: pushes a small random image through the distribution API, pulls it from
//! every `--server` address, compares it byte for byte, and deletes it.

use std::time::{Duration, Instant};

use futures_util::TryFutureExt;
use reqwest::Method;

use crate::cli::output::Format;
use crate::cli::{output, test_policy};
use crate::client::round_trip::{delete, describe, pull, purge, push_blob, push_manifest};
use crate::client::test_image::Image;
use crate::client::{Client, Failure, connection_hint, no_response};
use crate::net::probe::{self, ProbeFailure};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

pub async fn run(client: Client, format: Format) -> Result<(), Failure> {
    let origin = first_reachable_server(&client).await?;
    let name = client.name_of(&origin);
    let mut report = Report {
        format,
        steps: Vec::new(),
    };
    let image = Image::random();
    let tag = format!(
        "t{}",
        image.manifest.digest[7..].get(..16).unwrap_or_default()
    );
    let origin_client = client.filter_servers(|server| server == origin);
    let naming = test_policy::check(&origin_client).await?;
    let reference = naming.reference(&tag, &image.manifest.digest);

    for blob in [&image.layer, &image.config] {
        let description = format!("push a blob to {name}");
        let push = push_blob(&client, &origin, &origin, blob);
        report.step(&description, push).await?;
    }
    let description = format!("push the image to {name}");
    let push = async {
        push_manifest(&client, &origin, reference, &image.manifest)
            .await
            .map(drop)
    };
    report.step(&description, push).await?;
    let mut pulled = Ok(());
    for server in client.servers() {
        let description = format!("pull the image from {}", client.name_of(server));
        let pull = pull(&client, server, reference, &image).map_ok(drop);
        pulled = pulled.and(report.step(&description, pull).await);
    }
    // Delete the image even if a pull failed, so that the test leaves nothing behind.
    let description = format!("delete the image on {name}");
    let deleted = report
        .step(&description, delete(&client, &origin, &image))
        .await;
    purge(&origin_client, &[&image.manifest.digest]).await;
    pulled.and(deleted)?;
    report.finish()
}

/// Reports the test's steps: one line as each step ends, or one JSON document at the end.
struct Report {
    format: Format,
    steps: Vec<serde_json::Value>,
}

impl Report {
    /// Runs and times one step. `description` is a verb phrase such as "push a blob".
    async fn step(
        &mut self,
        description: &str,
        work: impl Future<Output = Result<(), ProbeFailure>>,
    ) -> Result<(), Failure> {
        let started = Instant::now();
        let result = work.await;
        let ms = started.elapsed().as_millis();
        match self.format {
            Format::Json => self.steps.push(
                serde_json::json!({"step": description, "ok": result.is_ok(), "milliseconds": ms}),
            ),
            Format::Table => {
                let label = if result.is_ok() { "ok  " } else { "FAIL" };
                output::print(&format!("{label}  {description} ({ms} ms)\n"))?;
            }
        }
        result.map_err(|reason| {
            Failure::other(
                format!("failed to {description}: {reason}"),
                "run `roadstead status` to check whether pushes and pulls are available",
            )
        })
    }

    fn finish(self) -> Result<(), Failure> {
        match self.format {
            Format::Json => output::json(&serde_json::json!({"ok": true, "steps": self.steps})),
            Format::Table => output::print("every step passed\n"),
        }
    }
}

/// Returns the first server that responds to `/v2/` with any status.
async fn first_reachable_server(client: &Client) -> Result<String, Failure> {
    let mut errors = Vec::new();
    let mut causes = Vec::new();
    for server in client.servers() {
        let request = client.request(Method::GET, &format!("{server}/v2/"));
        let Err(failure) = probe::connect(request.timeout(CONNECT_TIMEOUT), describe).await else {
            return Ok(server.clone());
        };
        errors.push(format!("{}: {failure}", client.name_of(server)));
        causes.extend(failure.request_failure());
    }
    Err(no_response(&errors.join("; "), connection_hint(&causes)))
}
