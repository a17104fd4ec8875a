//! The result of translating another registry's retention policy: the policies to set, and their
//! differences from the original.
//!
//! `keep` is Roadstead's retention policy: a list of rules such as `v*,*:newest=10`, which deletes
//! each tag that no rule keeps.

use crate::model::policy::{Keep, ancestors};
use crate::transfer::translate::rule::{KEEP_ALL, Rule, keep_value};

/// Stands for the prefix when the input does not name its repositories.
pub const PLACEHOLDER: &str = "PREFIX";

#[derive(Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct Translated {
    /// Nested prefixes come first, so that an exception is set before the policy that it overrides.
    pub policies: Vec<Policy>,
    /// Descriptions of how the policies behave differently from the original.
    pub differs: Vec<String>,
}

#[derive(Debug, PartialEq, Eq, serde::Serialize)]
pub struct Policy {
    pub prefix: String,
    pub keep: String,
    pub untagged: Option<String>,
}

impl Policy {
    fn command(&self) -> String {
        let command = format!(
            "roadstead policy set '{}' 'keep={}'",
            self.prefix, self.keep
        );
        match &self.untagged {
            Some(days) => format!("{command} untagged={days}"),
            None => command,
        }
    }
}

impl Translated {
    /// Reports a difference, once.
    pub fn report_difference(&mut self, difference: impl Into<String>) {
        let difference = difference.into();
        if !self.differs.contains(&difference) {
            self.differs.push(difference);
        }
    }

    /// Reports that a rule's repository pattern has no equivalent prefix, so that the rule deletes
    /// less than the original.
    pub fn report_inexact_scope(&mut self, origin: &str, rules: &[Rule]) {
        self.report_difference(format!(
            "{origin}: the repository pattern cannot be expressed as a prefix, so tags are deleted only if every \
             repository under the prefix allows it; by itself, this translates to 'keep={}'",
            keep_value(rules)
        ));
    }

    /// Adds a policy unless the prefix inherits the same one. Parents must be added before their
    /// children.
    pub fn add(&mut self, prefix: &str, rules: &[Rule], untagged: Option<String>) {
        let mut keep = keep_value(rules);
        if rules.is_empty() || keep.parse::<Keep>().is_err() {
            self.report_difference(format!(
                "{prefix}: the rules match no tag or exceed the size limit of `keep`, so all tags are kept"
            ));
            keep = KEEP_ALL.to_owned();
        }
        if keep != self.keep_for(prefix) || untagged.is_some() {
            let policy = Policy {
                prefix: prefix.to_owned(),
                keep,
                untagged,
            };
            self.policies.insert(0, policy);
        }
    }

    /// Returns the `keep` value of the longest prefix that contains `repository`.
    pub fn keep_for(&self, repository: &str) -> &str {
        ancestors(repository)
            .find_map(|prefix| self.policies.iter().find(|policy| policy.prefix == prefix))
            .map_or(KEEP_ALL, |policy| &policy.keep)
    }

    /// Removes all policies because the original is inactive, and reports them as suggestions.
    pub fn deactivate(&mut self, reason: &str) {
        for Policy { prefix, keep, .. } in std::mem::take(&mut self.policies) {
            self.report_difference(format!(
                "{reason}; to enable it here, set 'keep={keep}' on {prefix}"
            ));
        }
    }
}

/// Formats the `roadstead policy set` commands, followed by the differences.
pub fn render(translated: &Translated) -> String {
    let mut lines: Vec<String> = translated.policies.iter().map(Policy::command).collect();
    lines.push(if lines.is_empty() {
        "No policy to set: all tags are kept.".to_owned()
    } else {
        "\nAdd --dry-run to list the tags that a command would delete.".to_owned()
    });
    if !translated.differs.is_empty() {
        lines.push("\nDifferences:".to_owned());
        lines.extend(translated.differs.iter().map(|line| format!("- {line}")));
    }
    lines.join("\n") + "\n"
}
