//! Identifies the checks of a drill, so that a later drill can be matched with an earlier one.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The request header that marks a drill's read of a real image.
pub(crate) const DRILL_HEADER: &str = "roadstead-drill";
/// The bytes that such a read returns of a blob.
pub(crate) const DRILL_READ_BYTES: u64 = 512;
/// The next step for an image that a drill could not read. The drill itself corrects no record.
pub(crate) const SCRUB_HINT: &str = "if layer files are missing, `roadstead scrub run` corrects the replica records and repairs the files";

/// What a check observes.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
#[schemars(rename = "DrillCheckKind")]
pub(crate) enum Kind {
    Pushes,
    Pulls,
    CurrentPulls,
    NewPulls,
    PushFailover,
    PullFailover,
    LinkReported,
    ForwardedPush,
    LargePush,
    SmallRequests,
    StallReported,
    PushHealth,
    PushDelay,
    Recovery,
    Images,
    // Also stands for the kinds of later releases.
    #[serde(other)]
    Drill,
}

/// The sentence of each kind, in which `{}` stands for the subject. A kind's first sentence is the
/// current one. Stored reports can have the others.
const SENTENCES: [(Kind, &str); 18] = [
    (Kind::Pushes, "{} serves pushes"),
    (Kind::Pulls, "{} serves pulls"),
    (Kind::CurrentPulls, "{} serves current pulls"),
    (Kind::NewPulls, "{} serves pulls of new images"),
    (Kind::Images, "{} serves real images"),
    (Kind::PushFailover, "{} fails over pushes"),
    (Kind::PushFailover, "{} fails over"),
    (Kind::PullFailover, "{} fails over pulls"),
    (Kind::LinkReported, "the status reports the broken link"),
    (
        Kind::ForwardedPush,
        "a push across the link to {} is slow but succeeds",
    ),
    (Kind::ForwardedPush, "a push from {} is slow but succeeds"),
    (Kind::LargePush, "a large push to {} succeeds"),
    (
        Kind::SmallRequests,
        "small pushes and pulls succeed in every region",
    ),
    (Kind::StallReported, "the status reports the stalled disk"),
    (Kind::PushHealth, "/healthz?for=pushes fails in {}"),
    (Kind::PushDelay, "pushes to {} are not delayed"),
    (
        Kind::Recovery,
        "every region serves pushes and pulls after the fault",
    ),
    (Kind::Drill, "the drill loses nothing and meets its limits"),
];

/// Where a check observes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "DrillCheckSubject")]
pub(crate) enum Subject {
    Region(String),
    /// A shared name that was in some region's `registry.external_urls` during the drill.
    Url(String),
    /// A shared name that is not known to have been there.
    UnlistedUrl(String),
}

impl Subject {
    pub fn name(&self) -> &str {
        let (Subject::Region(name) | Subject::Url(name) | Subject::UnlistedUrl(name)) = self;
        name
    }
}

/// The identity of a check. Its time limit is not part of it, because a later drill may set another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct CheckId {
    pub kind: Kind,
    /// Absent if the check concerns the whole drill.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<Subject>,
}

/// A check that passed or failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "DrillCheckResult")]
pub(crate) struct CheckResult {
    #[serde(flatten)]
    pub id: CheckId,
    pub ok: bool,
}

impl Kind {
    pub fn of(self, subject: &Subject) -> CheckId {
        CheckId {
            kind: self,
            subject: Some(subject.clone()),
        }
    }

    pub fn in_region(self, region: &str) -> CheckId {
        self.of(&Subject::Region(region.to_owned()))
    }
}

impl From<Kind> for CheckId {
    fn from(kind: Kind) -> CheckId {
        let subject = None;
        CheckId { kind, subject }
    }
}

impl CheckId {
    /// Identifies a check of a report that passed through a release before 0.8.0, and therefore has
    /// only sentences.
    pub fn from_sentence(sentence: &str) -> Option<CheckId> {
        let sentence = sentence.split(" within ").next()?;
        SENTENCES.into_iter().find_map(|(kind, template)| {
            let Some((before, after)) = template.split_once("{}") else {
                return (sentence == template).then(|| kind.into());
            };
            let words = sentence.strip_prefix(before)?.strip_suffix(after)?;
            let name = words.rsplit(' ').next()?.to_owned();
            Some(kind.of(&match name.contains("://") {
                true => Subject::UnlistedUrl(name),
                false => Subject::Region(name),
            }))
        })
    }

    pub fn subject_name(&self) -> &str {
        self.subject.as_ref().map_or("", Subject::name)
    }
}

impl fmt::Display for CheckId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let found = SENTENCES.iter().find(|(kind, _)| *kind == self.kind);
        let (_, template) = found.expect("every kind has a sentence");
        f.write_str(&template.replace("{}", self.subject_name()))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_kind_is_recognized_by_its_sentence() {
        let schema = schemars::schema_for!(Kind);
        for name in schema.get("enum").unwrap().as_array().unwrap() {
            let kind: Kind = serde_json::from_value(name.clone()).unwrap();
            let sentence = kind.in_region("r1").to_string();
            let found = CheckId::from_sentence(&format!("{sentence} within 15.0 s")).unwrap();
            assert_eq!((found.kind, found.to_string()), (kind, sentence));
        }
    }

    #[test]
    fn sentences_of_earlier_releases_are_recognized() {
        let name = Subject::UnlistedUrl("https://lb".to_owned());
        for (sentence, expected) in [
            (
                "https://lb fails over within 15.0 s",
                Some(Kind::PushFailover.of(&name)),
            ),
            (
                "a push from r3 to r1 is slow but succeeds",
                Some(Kind::ForwardedPush.in_region("r1")),
            ),
            ("something else", None),
        ] {
            assert_eq!(CheckId::from_sentence(sentence), expected, "{sentence}");
        }
    }

    #[test]
    fn a_kind_of_a_later_release_does_not_hide_its_failure() {
        let stored = json!({"kind": "new", "subject": {"region": "r1"}, "ok": false});
        let result: CheckResult = serde_json::from_value(stored).unwrap();
        assert_eq!((result.id, result.ok), (Kind::Drill.in_region("r1"), false));
    }
}
