//! Validated webhook settings: the URL, the event filter and the payload format.

use std::fmt;

use crate::model::origin;
use crate::model::policy::{Prefix, ancestors, is_under};
use crate::model::proto::state::v1::{EventRecord, WebhookRecord};
use crate::model::secret::is_encrypted;
use crate::model::validation::{check_name, is_http_url, is_printable_ascii};

const MAX_SECRET_LEN: usize = 2048;
/// The default event types of the formats in which `whole` looks like a push.
const DEFAULT_KINDS: [Kind; 2] = [Kind::Push, Kind::Delete];

/// The reason why a webhook's settings are invalid.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("{0}")]
pub struct WebhookInvalid(String);

/// Defines an enum whose variants are parsed from, and formatted as, the given keywords.
macro_rules! keyword_enum {
    ($name:ident, $what:literal: $($variant:ident = $word:literal,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name { $($variant,)* }

        impl $name {
            pub const WORDS: &[&str] = &[$($word,)*];

            pub const fn as_str(self) -> &'static str {
                match self { $($name::$variant => $word,)* }
            }
        }

        impl std::str::FromStr for $name {
            type Err = WebhookInvalid;

            fn from_str(text: &str) -> Result<$name, WebhookInvalid> {
                match text {
                    $($word => Ok($name::$variant),)*
                    other => Err(WebhookInvalid(format!(
                        "{other:?} is not a valid {}; valid values are {}", $what, $name::WORDS.join(", ")
                    ))),
                }
            }
        }
    };
}

// `whole` is sent when an image is fully replicated, and `pullable` when it passes the repository's
// signature and vulnerability policies.
keyword_enum! { Kind, "event type":
    Push = "push",
    Delete = "delete",
    Whole = "whole",
    Pullable = "pullable",
}

keyword_enum! { Format, "format":
    Harbor = "harbor",
    Distribution = "distribution",
    CloudEvents = "cloudevents",
}

/// A webhook with validated settings.
#[derive(Clone)]
pub struct Webhook {
    pub name: String,
    pub format: Format,
    kinds: Vec<Kind>,
    prefix: Prefix,
    pub settings: WebhookRecord,
}

/// Omits the secrets and the URL's path.
impl fmt::Debug for Webhook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "webhook {} ({})", self.name, self.origin())
    }
}

impl Webhook {
    /// Validates the name and settings of a webhook.
    pub(crate) fn from_record(
        name: &str,
        settings: WebhookRecord,
    ) -> Result<Webhook, WebhookInvalid> {
        let invalid = |reason: String| Err(WebhookInvalid(reason));
        check_name(name).map_err(WebhookInvalid)?;
        if !is_encrypted(&settings.url)
            && (!is_http_url(&settings.url) || settings.url.contains('#'))
        {
            // The URL is not quoted, because it may contain a secret.
            return invalid(
                "the webhook URL is not valid; use a form such as https://hooks.example.com/registry"
                    .to_owned(),
            );
        }
        let is_valid_header = |text: &str| {
            is_encrypted(text) || text.len() <= MAX_SECRET_LEN && is_printable_ascii(text)
        };
        if !is_valid_header(&settings.secret) || !is_valid_header(&settings.authorization) {
            return invalid(format!(
                "the secret and the Authorization header must each be a single line of at most \
                 {MAX_SECRET_LEN} ASCII characters"
            ));
        }
        let kinds: Result<Vec<Kind>, _> = settings.events.iter().map(|kind| kind.parse()).collect();
        let prefix: Prefix = match settings.prefix.parse() {
            Ok(prefix) => prefix,
            Err(error) => return invalid(format!("invalid prefix: {error}")),
        };
        Ok(Webhook {
            name: name.to_owned(),
            format: settings.format.parse()?,
            kinds: kinds?,
            prefix,
            settings,
        })
    }

    /// Returns whether the event matches the webhook's event types and prefix.
    pub(crate) fn wants(&self, event: &EventRecord) -> bool {
        let Ok(kind) = event.kind.parse::<Kind>() else {
            return false;
        };
        let mut prefixes = ancestors(&event.repository);
        self.wants_kind(kind) && prefixes.any(|prefix| prefix == self.prefix.as_str())
    }

    /// Returns whether the webhook subscribes to `kind`. An empty list stands for all types but
    /// `pullable`.
    pub(crate) fn wants_kind(&self, kind: Kind) -> bool {
        let by_default = self.kinds.is_empty() && kind != Kind::Pullable;
        by_default || self.kinds.contains(&kind)
    }

    /// Returns whether the webhook gets `whole` events that look like pushes without having named
    /// them. Releases up to 0.7.0 stored such webhooks.
    pub(crate) fn repeats_pushes_by_default(&self) -> bool {
        self.kinds.is_empty() && self.format != Format::CloudEvents
    }

    /// Gives a webhook that names no event types those of a new webhook.
    pub(crate) fn with_default_events(mut self) -> Webhook {
        if self.repeats_pushes_by_default() {
            self.kinds = DEFAULT_KINDS.into();
            self.settings.events = default_events(self.format.as_str(), None);
        }
        self
    }

    /// Returns the part of the URL that may be logged. Receivers such as Flux have a secret path.
    pub(crate) fn origin(&self) -> String {
        origin::origin(&self.settings.url).unwrap_or_default()
    }
}

/// Returns the list to store for a webhook that names no event types. `old` is the webhook that it
/// replaces.
///
/// Only CloudEvents can tell `whole` from a push, so the other formats leave it out, unless `old`
/// still sends it in such a format by default, because the upgrade is not finalized.
pub(crate) fn default_events(format: &str, old: Option<&WebhookRecord>) -> Vec<String> {
    let shows_whole_as_push = |format: &str| format != Format::CloudEvents.as_str();
    let is_kept = old.is_some_and(|old| old.events.is_empty() && shows_whole_as_push(&old.format));
    if is_kept || !shows_whole_as_push(format) {
        return Vec::new();
    }
    Vec::from(DEFAULT_KINDS.map(|kind| kind.as_str().to_owned()))
}

pub(crate) fn subscribes_to_pullable(settings: &WebhookRecord) -> bool {
    let mut kinds = settings.events.iter();
    kinds.any(|kind| kind == Kind::Pullable.as_str())
}

/// Returns whether the webhook receives `pullable` events for the repository.
pub(crate) fn awaits_pullable(settings: &WebhookRecord, repository: &str) -> bool {
    subscribes_to_pullable(settings) && is_under(repository, &settings.prefix)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn webhook(prefix: &str, events: &[&str]) -> Result<Webhook, WebhookInvalid> {
        let settings = WebhookRecord {
            url: "http://hooks.example.com/a?b=c".to_owned(),
            prefix: prefix.to_owned(),
            events: events.iter().map(|kind| (*kind).to_owned()).collect(),
            format: "harbor".to_owned(),
            ..WebhookRecord::default()
        };
        Webhook::from_record("ci", settings)
    }

    fn with_url(url: &str) -> Result<Webhook, WebhookInvalid> {
        let mut settings = webhook("*", &[]).unwrap().settings;
        settings.url = url.to_owned();
        Webhook::from_record("ci", settings)
    }

    #[test]
    fn filters_by_event_type_and_prefix() {
        let event = |kind: &str, repository: &str| EventRecord {
            kind: kind.to_owned(),
            repository: repository.to_owned(),
            ..EventRecord::default()
        };
        let all = webhook("*", &[]).unwrap();
        let filtered = webhook("acme", &["push", "whole"]).unwrap();
        for (kind, repository, wanted) in [
            ("push", "acme/app", true),
            ("push", "acme", true),
            ("push", "acmes/app", false),
            ("whole", "acme/app", true),
            ("delete", "acme/app", false),
        ] {
            let event = event(kind, repository);
            assert_eq!(filtered.wants(&event), wanted, "{kind} {repository}");
            assert!(all.wants(&event));
        }
        assert!(!all.wants(&event("of a later release", "acme/app")));
    }

    #[test]
    fn only_new_webhooks_that_would_show_whole_as_a_push_leave_it_out() {
        let released = webhook("*", &[]).unwrap().settings;
        let current = webhook("*", &["push", "delete"]).unwrap().settings;
        for (format, old, expected) in [
            ("harbor", None, "push,delete"),
            ("distribution", None, "push,delete"),
            ("cloudevents", None, ""),
            ("harbor", Some(&released), ""),
            ("harbor", Some(&current), "push,delete"),
        ] {
            assert_eq!(default_events(format, old).join(","), expected, "{format}");
        }
    }

    #[test]
    fn pullable_events_are_opt_in() {
        let default = webhook("*", &[]).unwrap();
        assert!(!default.wants_kind(Kind::Pullable));
        assert!(!awaits_pullable(&default.settings, "acme/app"));
        let subscribed = webhook("acme", &["pullable"]).unwrap();
        assert!(subscribed.wants_kind(Kind::Pullable) && !subscribed.wants_kind(Kind::Push));
        assert!(awaits_pullable(&subscribed.settings, "acme/app"));
        assert!(!awaits_pullable(&subscribed.settings, "acmes/app"));
    }

    #[test]
    fn debug_output_and_errors_omit_the_url_path() {
        let debug = format!("{:?}", webhook("*", &[]).unwrap());
        assert_eq!(debug, "webhook ci (http://hooks.example.com)");
        let error = with_url("hooks.example.com/s3cret").unwrap_err();
        assert!(!error.to_string().contains("s3cret"), "{error}");
    }

    #[test]
    fn rejects_invalid_settings() {
        let error = webhook("*", &["pushed"]).unwrap_err().to_string();
        assert!(error.contains("push, delete, whole"), "{error}");
        assert!(webhook("Acme", &[]).is_err());
        for url in [
            "hooks.example.com",
            "ftp://a",
            "https://",
            "https://a b",
            "http://a@b",
        ] {
            assert!(with_url(url).is_err(), "{url}");
        }
    }
}
