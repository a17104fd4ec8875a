//! The events that `roadstead dev` prints: one JSON line each with `-o json`, and text otherwise.

use serde::Serialize;

use crate::cli::dev::control::RegionState;
use crate::cli::dev::plan::Plan;
use crate::cli::dev::tour;
use crate::cli::output::Format;
use crate::client::Failure;

/// The initial admin's credentials, in a cluster started with `--auth`.
#[derive(Serialize)]
pub struct Admin<'a> {
    pub user: &'a str,
    pub password: &'a str,
}

#[derive(Serialize)]
#[serde(tag = "event", rename_all = "kebab-case")]
pub enum Event<'a> {
    /// Every region has its role, a leader is elected, and all regions have applied a test write.
    Ready {
        regions: &'a [RegionState],
        #[serde(skip_serializing_if = "Option::is_none")]
        admin: Option<Admin<'a>>,
    },
    /// A region's process exited, for any reason.
    RegionDown {
        name: &'a str,
        pid: u32,
        status: &'a str,
    },
    /// A restarted region is serving again.
    RegionUp { name: &'a str, pid: u32 },
}

impl Event<'_> {
    pub fn show(&self, plan: &Plan, format: Format) -> Result<(), Failure> {
        format.show(self, |event| event.render(plan))
    }

    fn render(&self, plan: &Plan) -> String {
        match self {
            Event::Ready { .. } => tour::text(plan),
            Event::RegionDown { name, status, .. } => {
                let start = plan.dev_command(&format!("start {name}"));
                format!("{name} is down ({status}); restart it with: {start}\n")
            }
            Event::RegionUp { name, .. } => format!("{name} is up again\n"),
        }
    }
}
