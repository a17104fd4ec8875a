//! `roadstead jobs`: shows the state of the background jobs.

use crate::api::endpoints::ListJobs;
use crate::api::types::{Job, Jobs};
use crate::cli::output;
use crate::cli::output::Format;
use crate::client::{Client, Failure};

pub async fn run(client: Client, format: Format) -> Result<(), Failure> {
    let jobs = client.send(ListJobs {}).await?;
    format.show(&jobs, render)
}

fn render(list: &Jobs) -> String {
    let last_error = |job: &Job| Some(output::time(job.last_error.as_ref()?.at_ms));
    let mut text = output::Columns::of(&list.jobs)
        .column("JOB", |job| &job.name)
        .optional("REGION", |job| job.region.as_ref())
        .column("STATE", |job| &job.state)
        .column("FAILURES", |job| job.consecutive_failures)
        .optional("LAST SUCCESS", |job| job.last_success_ms.map(output::time))
        .optional("LAST ERROR", last_error)
        .render();
    for job in &list.jobs {
        if let Some(error) = &job.last_error {
            text += &format!("\nlast error of {}: {}\n", job.name, error.message);
        }
    }
    if !list.unreported_regions.is_empty() {
        text += &format!(
            "\nwarning: no report from {} (unreachable or starting); \
             the results may be incomplete\n",
            list.unreported_regions.join(", ")
        );
    }
    text
}
