//! The confirmation prompt for destructive commands.

use std::io::IsTerminal;

use crate::cli::input;
use crate::client::{Failure, print};

/// Asks `question` about `cluster`, and returns whether the user agreed.
///
/// Returns `true` without prompting if `confirmed` is set, as it is by `--yes`. Otherwise fails if
/// stdin is not a terminal.
pub fn confirm(cluster: &str, question: &str, confirmed: bool) -> Result<bool, Failure> {
    if confirmed {
        return Ok(true);
    }
    if !std::io::stdin().is_terminal() {
        return Err(Failure::refused(
            "confirmation is required, but stdin is not a terminal",
            "review the changes, then run the command again with `--yes`",
        ));
    }
    let confirmed = offer(&format!("\ncluster: {cluster}\n{question}"))?;
    if !confirmed {
        print("nothing was changed\n")?;
    }
    Ok(confirmed)
}

/// Asks `question` on the terminal. The default answer is no.
pub fn offer(question: &str) -> Result<bool, Failure> {
    print(&format!("{question} [y/N] "))?;
    let answer = input::read_line("the confirmation")?;
    Ok(matches!(answer.trim(), "y" | "Y" | "yes"))
}

/// Returns whether a person is running the command. Some commands ask for confirmation only then,
/// so that scripts need no `--yes` for them.
pub fn is_interactive() -> bool {
    std::io::stdin().is_terminal() && std::io::stdout().is_terminal()
}
