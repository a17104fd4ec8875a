//! Renders which running images survive the loss of their registry.

use serde::Serialize;

use crate::api::types::{Coverage, Report, ReportedProblem, Reports, Upstream};
use crate::cli::output;
use crate::util::terminal::escape_line;

/// Returns the figure, together with everything that it does not count.
fn headline(coverage: &Coverage) -> String {
    let mut text = format!(
        "{} of {} running images survive the loss of their registry",
        coverage.covered, coverage.total
    );
    if coverage.unknown > 0 {
        text += &format!(" ({} unknown)", coverage.unknown);
    }
    if !coverage.idle_workloads.is_empty() {
        let count = coverage.idle_workloads.len();
        text += &format!("; {count} workload(s) without a Pod may not start");
    }
    if let Some(nodes) = coverage.nodes {
        text += &format!(
            "; {} of {} nodes read the installed files",
            nodes.reading, nodes.total
        );
        if nodes.unknown > 0 {
            text += &format!(" ({} unknown)", nodes.unknown);
        }
    }
    text
}

pub fn render(reports: &[Report]) -> String {
    let mut text = String::new();
    for (name, coverage) in reports
        .iter()
        .filter_map(|it| Some((&it.name, it.coverage.as_ref()?)))
    {
        text += &format!("\n{name}: {}\n", headline(coverage));
        if !coverage.gaps.is_empty() {
            text += &output::Columns::of(&coverage.gaps)
                .column("NOT COVERED", |gap| &gap.image)
                .column("REASON", |gap| &gap.reason)
                .render();
        }
        let idle = coverage.idle_workloads.iter();
        let idle =
            Vec::from_iter(idle.flat_map(|(name, gaps)| gaps.iter().map(move |gap| (name, gap))));
        if !idle.is_empty() {
            text += &output::Columns::of(&idle)
                .column("WITHOUT A POD", |(name, _)| name)
                .column("IMAGE", |(_, gap)| &gap.image)
                .column("REASON", |(_, gap)| &gap.reason)
                .render();
        }
        for gap in &coverage.bootstrap {
            text += &format!(
                "needed to start, so keep it available elsewhere: {}\n",
                escape_line(&gap.image)
            );
        }
    }
    text
}

/// The output of `risk --lose-upstream`.
#[derive(Serialize)]
pub struct UpstreamRisk {
    upstream: String,
    images: Vec<ImageAtRisk>,
    /// The clusters whose running images are not known.
    unknown: Vec<String>,
    reports: usize,
}

#[derive(Serialize)]
struct ImageAtRisk {
    image: String,
    cluster: String,
    reason: String,
}

impl UpstreamRisk {
    /// Selects from all reports the images that could not be pulled without `upstream`.
    pub fn of(upstream: Upstream, all: Reports) -> UpstreamRisk {
        let (reports, mut images, mut unknown) = (all.reports.len(), Vec::new(), Vec::new());
        for report in all.reports {
            unknown
                .extend((report.overdue || report.coverage.is_none()).then(|| report.name.clone()));
            let gaps = report
                .coverage
                .into_iter()
                .flat_map(|it| it.gaps.into_iter().chain(it.bootstrap));
            let own = gaps.filter(|gap| gap.upstream.as_ref() == Some(&upstream.name));
            images.extend(own.map(|gap| ImageAtRisk {
                image: gap.image,
                cluster: report.name.clone(),
                reason: gap.reason,
            }));
        }
        // Coverage has only the images that have run. The problems also include those of workloads
        // that have not.
        for it in all.problems {
            if upstream.prefix.is_empty() && it.problem == ReportedProblem::NOT_CACHED
                || it.image.starts_with(&format!("{}/", upstream.prefix))
                    && it.problem != ReportedProblem::COLD
            {
                images.extend(it.clusters.into_iter().map(|cluster| ImageAtRisk {
                    image: it.image.clone(),
                    cluster,
                    reason: it.problem.clone(),
                }));
            }
        }
        UpstreamRisk {
            upstream: upstream.name,
            images,
            unknown,
            reports,
        }
    }

    pub fn render(&self) -> String {
        let no_reports =
            "the risk is unknown, because no cluster reports its images; install the agent chart\n";
        let mut text = match (self.reports, self.images.len()) {
            (0, _) => no_reports.to_owned(),
            (_, 0) => format!(
                "no reported image is known to depend on {}\n",
                self.upstream
            ),
            _ => output::Columns::of(&self.images)
                .column("AT RISK", |it| &it.image)
                .column("USED IN", |it| &it.cluster)
                .column("REASON", |it| &it.reason)
                .render(),
        };
        for name in &self.unknown {
            text += &format!(
                "warning: {name} has no current report of its running containers; a plain list of images names none\n"
            );
        }
        text
    }
}
