//! The steps of `roadstead drill run` around the drill itself: the schedule, the choice of the region,
//! and the record of a drill that is refused or aborted. A mistake in the command line is no drill, and
//! leaves no record.

use crate::api::endpoints::{GetMaintenance, SetDrillSchedule};
use crate::api::types::DrillScheduleRequest;
use crate::cli::connection::Connection;
use crate::cli::drill::evidence::{Evidence, REQUEST_TIMEOUT, stop_signal};
use crate::cli::drill::execute::{self, RunArgs};
use crate::cli::drill::export::ReportFormat;
use crate::cli::drill::plan::{check_preflight, plan};
use crate::cli::drill::rotation;
use crate::cli::output::Format;
use crate::client::{Client, Failure};

#[derive(Debug, clap::Args)]
pub struct RunCommand {
    #[command(flatten)]
    drill: RunArgs,
    /// Print only the report, in this format, even if the drill is refused or aborted
    #[arg(
        long = "as",
        visible_alias = "format",
        value_enum,
        value_name = "FORMAT"
    )]
    report_format: Option<ReportFormat>,
}

pub async fn run(
    command: RunCommand,
    connection: Connection,
    format: Format,
) -> Result<(), Failure> {
    let mut args = command.drill;
    let validated = args.scope.request().validate();
    validated.map_err(|(message, next_step)| Failure::refused(message, next_step))?;
    if connection.data_dir.is_some() {
        return Err(Failure::refused(
            "a drill cannot use `--data-dir`, because it pulls and pushes as a client does",
            "log in with `roadstead login`, or pass the URLs of all regions with `--server`",
        ));
    }
    let client = connection.clone().open()?.quiet();
    let evidence = Evidence::new(
        &client,
        args.scope.request(),
        args.max_write_outage,
        format,
        command.report_format,
    );
    // In JSON format, a drill prints no progress.
    let progress_format = command.report_format.map_or(format, |_| Format::Json);
    let drill = async {
        evidence.identify().await;
        if let Some(interval_seconds) = args.scope.interval_seconds {
            record_schedule(&client, interval_seconds, format).await;
        }
        // If this request fails, the preconditions report the cause.
        let is_busy = matches!(client.send(GetMaintenance {}).await, Ok(Some(_)));
        let rotated = rotation::resolve(&mut args.scope, &client, !is_busy).await;
        if let Some(region) = &args.scope.region {
            evidence.targets(region.as_str());
        }
        let skipped = rotated?;
        if is_busy {
            // The checks of the addresses would only wait for the region that is out of service.
            let planned = plan(&client, &args.scope.request(), args.scope.force).await?;
            evidence.planned(&planned);
            check_preflight(&planned)?;
        }
        if args.confirms(&evidence.region()) {
            for planned in &skipped {
                evidence.record_skipped(planned).await;
            }
        }
        Box::pin(execute::run(&args, connection, progress_format, &evidence)).await
    };
    let stopped = async {
        stop_signal().await;
        // A drill that has started handles the signal itself, because it must lift its fault.
        if evidence.has_started() {
            std::future::pending::<()>().await;
        }
        let message = "the drill was interrupted before it started";
        Failure::other(message, "run the command again; no fault was injected")
    };
    let result = tokio::select! {
        result = drill => result,
        failure = stopped => Err(failure),
    };
    let region = evidence.region();
    if let Err(failure) = &result
        && (region.is_empty() || args.confirms(&region))
    {
        evidence.record_failure(failure).await;
    }
    result
}

/// Precedes the preconditions, so that a schedule whose drills are all refused becomes overdue.
async fn record_schedule(client: &Client, interval_seconds: u64, format: Format) {
    let body = DrillScheduleRequest { interval_seconds };
    let client = client.clone().with_timeout(REQUEST_TIMEOUT);
    if let Err(failure) = client.send(SetDrillSchedule { body }).await {
        format.note(&format!(
            "failed to record the schedule, so an overdue drill may raise no alert: {}",
            failure.message()
        ));
    }
}
