//! Arguments and dispatch for the `roadstead drill` subcommands.
//!
//! A drill is a deliberate, temporary fault in a region, link or disk that tests how the cluster copes. A
//! scenario is the kind of fault.

use std::collections::BTreeMap;

use clap::ValueEnum;

use crate::api::endpoints::{AbortDrill, ListDrills, RemoveDrillSchedule};
use crate::api::types::{DrillReport, DrillSchedule, Drills, Scenario, ScenariosQuery};
use crate::cli::connection::Connection;
use crate::cli::drill::export::{ReportFormat, render};
use crate::cli::drill::plan::{ScenarioArgs, check_preflight, plan};
use crate::cli::drill::run::{RunCommand, run as run_drill};
use crate::cli::drill::{preconditions, report, rotation};
use crate::cli::output::Format;
use crate::cli::{maintenance, output, test_policy};
use crate::client::{Client, Failure};

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List drill scenarios
    List,
    /// Check whether a drill can start now, without changing anything
    #[command(after_help = "Examples:\n  roadstead drill plan region-down --region r2")]
    Plan(ScenarioArgs),
    /// Run a drill and measure its impact on clients
    ///
    /// Pass the registry URLs of all regions with `--server`.
    #[command(after_help = "Examples:\n  \
        roadstead drill run leader-move --server https://r1.example.com,https://r2.example.com\n  \
        roadstead drill run region-down --region r2 --for 30s --confirm r2 \\\n    \
        --server https://r1.example.com,https://r2.example.com,https://r3.example.com\n  \
        roadstead drill run broken-link --region r1 --peer-region r3 --confirm r1\n  \
        roadstead drill run slow-link --region r1 --peer-region r3 --rate 5MB --confirm r1\n  \
        roadstead drill run stalled-disk --region r2 --confirm r2\n  \
        roadstead drill run region-down --rotate --every 7d --as junit > drill.xml")]
    Run(RunCommand),
    /// Stop the running drill immediately
    Abort,
    /// Show a drill report
    #[command(after_help = "Examples:\n  roadstead drill report --as junit > drill.xml")]
    Report {
        /// Drill ID [default: the most recent drill]
        id: Option<String>,
        /// Set the report format
        #[arg(
            long = "as",
            visible_alias = "format",
            value_enum,
            default_value = "text",
            value_name = "FORMAT"
        )]
        form: ReportFormat,
    },
    /// List recent drills
    History,
    /// Stop reporting overdue drills, after you have removed the job that ran them
    Unschedule,
}

pub async fn run(command: Command, connection: Connection, format: Format) -> Result<(), Failure> {
    match command {
        Command::List => list_scenarios(format),
        Command::Run(run) => run_drill(run, connection, format).await,
        Command::Plan(mut scenario) => {
            let uses_socket = connection.data_dir.is_some();
            let client = connection.open()?;
            rotation::resolve(&mut scenario, &client.clone().quiet(), !uses_socket).await?;
            let (plan, client) = if uses_socket {
                output::eprint("note: `--data-dir` leaves the registry addresses unchecked\n");
                let plan = plan(&client, &scenario.request(), scenario.force).await?;
                (plan, client)
            } else {
                let planned = preconditions::check(&scenario, &client.quiet()).await?;
                (planned.plan, planned.control)
            };
            format.show(&plan, report::plan)?;
            check_preflight(&plan)?;
            test_policy::check(&client).await.map(drop)
        }
        Command::Abort => abort(&connection.open()?, format).await,
        Command::Report { id, form } => {
            let drills = drills(&connection.open()?).await?;
            show_report(&drills, id.as_deref(), form, format)
        }
        Command::History => {
            let drills = drills(&connection.open()?).await?;
            format.show(&drills, render_history)
        }
        Command::Unschedule => {
            let removed = connection.open()?.send(RemoveDrillSchedule {}).await?;
            format.show(&removed, |removed| match removed {
                Some(_) => {
                    "removed the drill schedule; the next drill with `--every` restores it\n"
                        .to_owned()
                }
                None => "drills are not scheduled\n".to_owned(),
            })
        }
    }
}

async fn drills(client: &Client) -> Result<Drills, Failure> {
    let query = ScenariosQuery::ALL;
    client.send(ListDrills { query }).await
}

fn list_scenarios(format: Format) -> Result<(), Failure> {
    let scenarios = Scenario::value_variants().iter().map(|scenario| {
        let value = scenario.to_possible_value();
        let help = value.and_then(|value| value.get_help().map(ToString::to_string));
        (scenario.as_str(), help.unwrap_or_default())
    });
    match format {
        Format::Json => {
            let scenarios: BTreeMap<_, _> = scenarios.collect();
            output::json(&scenarios)
        }
        Format::Table => {
            let rows = scenarios.map(|(name, help)| vec![name.to_owned(), help]);
            output::print(&output::table(&["SCENARIO", "DESCRIPTION"], rows.collect()))
        }
    }
}

/// Stops the running drill.
async fn abort(client: &Client, format: Format) -> Result<(), Failure> {
    let drills = drills(client).await?;
    // `running` can also be a maintenance window. Only drill IDs start with `d-`.
    let running = drills
        .running
        .filter(|running| running.id.starts_with("d-"));
    let Some(running) = running else {
        return Err(Failure::refused(
            "no drill is running",
            "list recent drills with `roadstead drill history`",
        ));
    };
    let request = AbortDrill {
        id: running.id,
        query: ScenariosQuery::ALL,
    };
    let remaining = client.send(request).await?;
    format.show(&remaining, |remaining| {
        format!(
            "drill aborted; {} returns to service within ten seconds\n{}",
            running.region,
            maintenance::render(remaining.running.as_ref())
        )
    })
}

/// Prints the report with the given ID, or the most recent one.
fn show_report(
    drills: &Drills,
    id: Option<&str>,
    report_format: ReportFormat,
    format: Format,
) -> Result<(), Failure> {
    // Its client may have crashed, and an earlier report must not pass for its result.
    if let Some(running) = &drills.running
        && running.id.starts_with("d-")
        && id.is_none_or(|id| id == running.id)
    {
        return Err(Failure::refused(
            format!(
                "drill {} has not finished, so it has no report yet",
                running.id
            ),
            "wait for it, end it with `roadstead drill abort`, or pass an ID from `roadstead drill history`",
        ));
    }
    let mut reports = drills.reports.iter();
    let report = reports.find(|report| id.is_none_or(|id| report.id == id));
    let Some(report) = report else {
        let next_step = "list the available reports with `roadstead drill history`";
        return Err(Failure::refused("drill report not found", next_step));
    };
    format.show(report, |report| render(report, report_format))
}

fn render_schedule(schedule: &DrillSchedule) -> String {
    let interval = output::approximate_duration(schedule.interval_seconds);
    let mut text = format!("a drill is scheduled every {interval}\n");
    for (region, at_ms) in &schedule.overdue_at_ms {
        text += &format!("  {region} needs one by {} UTC\n", output::time(*at_ms));
    }
    text
}

fn render_history(drills: &Drills) -> String {
    let mut running = maintenance::render(drills.running.as_ref());
    running.extend(drills.schedule.as_ref().map(render_schedule));
    if drills.reports.is_empty() {
        return format!("no drill reports yet; {running}");
    }
    let result = |report: &DrillReport| match (report.passed, report.untested_count()) {
        (false, _) => report::failure_label(report).to_owned(),
        (true, 0) => "passed".to_owned(),
        (true, count) => format!("passed, {count} not tested"),
    };
    let outage = |report: &DrillReport| match report.unfinished {
        None if report.stops_pushes => "planned".to_owned(),
        None => report::format_seconds(report.write_outage_ms),
        Some(_) => "-".to_owned(),
    };
    let table = output::Columns::of(&drills.reports)
        .column("ID", |report| &report.id)
        .column("STARTED", |report| output::time(report.began_ms))
        .column("SCENARIO", |report| report.scenario.as_str())
        .column("REGION", report::report_target)
        .column("RESULT", result)
        .column("WRITE OUTAGE", outage)
        .render();
    format!("{table}\n{running}")
}
