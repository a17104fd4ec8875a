//! The chart value `restarts.skipTurn`, which lets one change of one region go without a turn.

/// A value of the form `REGION@FROM..TO`, or `REGION@TO` as release 0.6.0 prints it. A suffix such
/// as `.2` makes a new value for a change that was skipped before.
pub struct SkipTurn<'a> {
    region: &'a str,
    /// The revision that must be running.
    pub from: Option<&'a str>,
    to: &'a str,
}

impl<'a> SkipTurn<'a> {
    pub fn parse(value: &'a str) -> Option<SkipTurn<'a>> {
        let (region, change) = value.split_once('@')?;
        let (from, to) = match change.split_once("..") {
            Some((from, to)) => (Some(from), to),
            None => (None, change),
        };
        let to = to.split('.').next()?;
        Some(SkipTurn { region, from, to })
    }

    /// Returns whether the change leads `region` to `revision`.
    pub fn leads_to(&self, region: &str, revision: &str) -> bool {
        (self.region, self.to) == (region, revision)
    }
}

/// Returns an unused value for a change. `from` is `None` if the running revision is unknown.
pub fn new_value(region: &str, from: Option<&str>, to: &str, used: &[&String]) -> String {
    let first = match from {
        Some(from) => format!("{region}@{from}..{to}"),
        None => format!("{region}@{to}"),
    };
    let (mut value, mut number) = (first.clone(), 1);
    while used.contains(&&value) {
        number += 1;
        value = format!("{first}.{number}");
    }
    value
}
