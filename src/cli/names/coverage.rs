//! Asks the cluster which repositories a name covers, and words the result.

use std::time::Duration;

use crate::api::endpoints::{LookUpName, NameQuery};
use crate::api::types::NameLookup;
use crate::cli::names::shape::Shape;
use crate::cli::output::quoted;
use crate::client::{Client, Failure};
use crate::model::access::Pattern;
use crate::transfer::reference::TypedName;

/// The command runs without the result after this time.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(8);

/// A name on the command line, and what the cluster knows about it.
pub struct Coverage {
    pub text: String,
    pub shape: Shape,
    pub name: TypedName,
    pub found: Result<NameLookup, Failure>,
}

impl Coverage {
    /// Returns `None` if `text` is not a name.
    pub async fn of(client: &Client, shape: Shape, text: &str) -> Option<Coverage> {
        let name = shape.parse(text)?;
        let query = NameQuery {
            name: Some(name.repositories()),
        };
        let client = client.clone().with_timeout(LOOKUP_TIMEOUT);
        let mut found = client.send(LookUpName { query }).await;
        // The client may know an address that the server does not, such as that of a region that is down.
        if let Ok(found) = &mut found {
            found.has_own_host |=
                !found.exists && client.servers().iter().any(|it| name.has_host_of(it));
        }
        Some(Coverage {
            text: text.to_owned(),
            shape,
            name,
            found,
        })
    }

    pub fn is_missing(&self) -> bool {
        self.found.as_ref().is_ok_and(|it| !it.exists)
    }

    pub fn has_own_host(&self) -> bool {
        self.found.as_ref().is_ok_and(|it| it.has_own_host)
    }

    /// Writes `pattern` in the argument's form, unless that gives the same text.
    fn instead(&self, pattern: &Pattern) -> Option<String> {
        let text = self.shape.render(pattern, &self.name)? + self.shape.split(&self.text).1;
        (text != self.text).then_some(text)
    }

    /// Returns the same name as the command takes it, if the text differs from that.
    pub fn normalized(&self) -> Option<String> {
        if self.has_own_host() {
            return self.instead(&self.name.pattern);
        }
        self.instead(&self.name.literal()?)
            .filter(|_| !self.shape.accepts(&self.text))
    }

    /// Returns the existing name or prefix that is closest to a missing name.
    pub fn suggestion(&self) -> Option<Pattern> {
        self.found.as_ref().ok()?.suggestion.as_ref()?.parse().ok()
    }

    /// Returns the text that the user most likely meant, if it differs. A correction that drops a tag
    /// widens the change, so it never also names another repository.
    pub fn correction(&self) -> Option<String> {
        match self.suggestion() {
            Some(close) if !self.has_own_host() && !self.drops_image() => self.instead(&close),
            _ => self.normalized(),
        }
    }

    /// Returns whether the name has a tag or digest, but the command applies to whole repositories.
    pub fn drops_image(&self) -> bool {
        self.shape.is_for_repositories() && (self.name.tag.is_some() || self.name.digest.is_some())
    }

    /// Returns a line that says that the name is missing. `problem` completes a sentence about it.
    pub fn describe_missing(&self, problem: &str) -> String {
        let name = self.shape.split(&self.text).0;
        let cause = match self.has_own_host() {
            true => ", because it starts with this registry's host",
            false => "",
        };
        match self.correction() {
            Some(other) => format!(
                "warning: {name} {problem}{cause}; did you mean {}?",
                quoted(&other)
            ),
            None => format!("note: {name} {problem}{cause}"),
        }
    }

    /// Returns a line that says how many repositories a policy or grant on the name covers.
    pub fn describe(&self) -> String {
        let name = self.shape.split(&self.text).0;
        match self
            .found
            .as_ref()
            .map(|it| (it.repositories, it.is_capped))
        {
            Err(_) => format!("note: could not check which repositories {name} covers"),
            Ok((0, _)) => self.describe_missing("covers no repository yet"),
            Ok((1, _)) => format!("note: {name} covers 1 repository"),
            Ok((count, false)) => format!("note: {name} covers {count} repositories"),
            Ok((count, true)) => format!("note: {name} covers more than {count} repositories"),
        }
    }
}

/// Describes the coverage of a prefix or grant in a configuration file, which is never rewritten.
pub async fn describe_declared(client: &Client, text: &str, is_grant: bool) -> Option<String> {
    let shape = if is_grant {
        Shape::Grant
    } else {
        Shape::Prefix
    };
    Some(Coverage::of(client, shape, text).await?.describe())
}
