//! `roadstead harbor replicate`: runs Harbor's replication policies, one at a time, with this
//! cluster in Harbor's place.
//!
//! Invariant: the credentials for Harbor are never sent to another registry.

use std::collections::BTreeSet;

use jiff::Timestamp;
use serde_json::Value;

use crate::cli::connection::{RemoteRegistryArgs, normalize_server_url};
use crate::cli::harbor::client::HarborClient;
use crate::cli::harbor::replication;
use crate::cli::output;
use crate::cli::output::Format;
use crate::cli::transfer::{Job, Report, render};
use crate::client::{Client, Failure};

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  \
        roadstead harbor replicate harbor.example.com --registry-user admin --dry-run\n  \
        roadstead harbor replicate harbor.example.com --registry-user admin --scheduled\n\n\
        Harbor does not expose the credentials of remote registries. Log in to each one with\n\
    `docker login` first.")]
pub struct ReplicateArgs {
    /// Address of the Harbor server, for example harbor.example.com
    address: String,
    /// Policies to run, even if they are disabled in Harbor [default: all enabled policies]
    #[arg(value_name = "POLICY")]
    policies: Vec<String>,
    /// Run each policy on its schedule until stopped; policies with a manual trigger do not run
    #[arg(long, conflicts_with = "dry_run")]
    scheduled: bool,
    /// List missing, outdated and conflicting tags without copying
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    login: RemoteRegistryArgs,
}

/// A Harbor replication policy, translated into an import or export job.
struct Policy {
    name: String,
    /// The equivalent `roadstead import` or `export` command, which works without Harbor.
    command: String,
    job: Job,
}

/// The report of one run of a policy.
#[derive(serde::Serialize)]
struct RunReport<'a> {
    policy: &'a str,
    command: &'a str,
    #[serde(flatten)]
    report: Report,
}

fn name(policy: &Value) -> &str {
    policy["name"].as_str().unwrap_or_default()
}

impl Policy {
    fn title(&self) -> String {
        format!("replication {}", self.name)
    }

    async fn run(&self, client: &Client, format: Format) -> Result<(), Failure> {
        let report = self.job.run(client, &self.title()).await?;
        let (policy, command) = (&*self.name, &*self.command);
        let run_report = RunReport {
            policy,
            command,
            report,
        };
        format.show(&run_report, |run_report| {
            format!("{policy}: {command}\n{}\n", render(&run_report.report))
        })?;
        run_report.report.outcome()
    }
}

impl ReplicateArgs {
    /// Runs the selected policies in the order that they are due. A failure does not stop the rest.
    pub async fn run(self, client: Client, format: Format) -> Result<(), Failure> {
        let harbor = HarborClient::new(&normalize_server_url(&self.address)?, &self.login)?;
        let policies = self.select_policies(&harbor.replications().await?)?;
        let first_run =
            |(index, policy): (usize, &Policy)| Some((policy.job.schedule().first_run()?, index));
        let mut due: BTreeSet<_> = policies.iter().enumerate().filter_map(first_run).collect();
        let mut failed = 0;
        while let Some((time, index)) = due.pop_first() {
            let (policy, schedule) = (&policies[index], policies[index].job.schedule());
            schedule.wait(&policy.title(), time).await;
            if let Err(failure) = policy.run(&client, format).await {
                let error = failure.body().error;
                let reason = format!("{}: {}", policy.name, error.message);
                let _exit_code = output::report(&Failure::other(reason, error.next), format);
                failed += 1_usize;
            }
            due.extend(
                schedule
                    .next_run_after(Timestamp::now())
                    .map(|time| (time, index)),
            );
        }
        match failed {
            0 => Ok(()),
            _ => Err(Failure::other(
                format!("{failed} of {} policies failed", policies.len()),
                "fix the errors and run the command again; only missing content is copied",
            )),
        }
    }

    /// Translates the selected policies. Fails if any is unknown or unsupported, so that nothing is
    /// copied in that case.
    fn select_policies(&self, available: &[Value]) -> Result<Vec<Policy>, Failure> {
        let next_step =
            "specify the policies to run; list them with `roadstead harbor ADDRESS --dry-run`";
        let is_known =
            |requested: &&String| available.iter().any(|policy| name(policy) == *requested);
        if let Some(unknown) = self.policies.iter().find(|requested| !is_known(requested)) {
            return Err(Failure::refused(
                format!("replication policy {unknown:?} not found in Harbor"),
                next_step,
            ));
        }
        let (mut selected, mut errors) = (Vec::new(), Vec::new());
        for policy in available.iter().filter(|policy| self.is_selected(policy)) {
            match self.translate(policy) {
                Ok(policy) => selected.push(policy),
                Err(reason) => errors.push(format!("{}: {reason}", name(policy))),
            }
        }
        match (errors.is_empty(), selected.is_empty()) {
            (false, _) => Err(Failure::refused(errors.join("; "), next_step)),
            (_, true) => Err(Failure::refused(
                "no replication policies to run",
                next_step,
            )),
            _ => Ok(selected),
        }
    }

    /// Returns whether the policy should run. By default, every enabled policy does, except for
    /// manually triggered ones with `--scheduled`.
    fn is_selected(&self, policy: &Value) -> bool {
        if !self.policies.is_empty() {
            return self
                .policies
                .iter()
                .any(|requested| requested == name(policy));
        }
        replication::is_enabled(policy)
            && !(self.scheduled && replication::schedule(policy).is_empty())
    }

    /// Translates one policy into a job, or returns the reason that it is unsupported.
    fn translate(&self, policy: &Value) -> Result<Policy, String> {
        let mut args = replication::run_args(policy)?;
        if self.scheduled {
            let schedule = replication::schedule(policy);
            if schedule.is_empty() {
                return Err(
                    "the policy has a manual trigger; run it without `--scheduled`".to_owned(),
                );
            }
            args.extend(schedule);
        }
        args.extend(self.dry_run.then(|| "--dry-run".to_owned()));
        let ca = self.login.registry_cacert.iter();
        args.extend(ca.map(|file| format!("--registry-cacert={}", file.display())));
        Ok(Policy {
            name: name(policy).to_owned(),
            command: replication::command(policy)?,
            job: Job::from_args(&args)?,
        })
    }
}
