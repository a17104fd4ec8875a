//! The forms in which commands take a name, and the conversion of a typed name to each form.

use crate::model::access::{Pattern, Rights};
use crate::model::oci::{ImageName, RepositoryName};
use crate::model::policy::Prefix;
use crate::transfer::reference::TypedName;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// `REPO:TAG` or `REPO@DIGEST`.
    Image,
    /// `REPO:TAG`.
    Tag,
    ImageOrRepository,
    /// Any part of an image's name.
    Text,
    Repository,
    /// `team`, `team/*` or `*`.
    Prefix,
    /// A repository, `team/*` or `*`.
    Pattern,
    /// `PATTERN:PERMISSIONS`.
    Grant,
}

impl Shape {
    /// Splits `text` into its name and the rest, which only a grant has.
    pub fn split(self, text: &str) -> (&str, &str) {
        match text.rfind(':').filter(|_| self == Shape::Grant) {
            Some(colon) => text.split_at(colon),
            None => (text, ""),
        }
    }

    /// Returns `None` if `text` is not a name in any form, which the command reports itself.
    pub fn parse(self, text: &str) -> Option<TypedName> {
        let (text, rights) = self.split(text);
        if self == Shape::Grant {
            rights.get(1..)?.parse::<Rights>().ok()?;
        }
        let mut name: TypedName = text.parse().ok()?;
        if self == Shape::Prefix
            && let Pattern::Only(repository) = name.pattern
        {
            // A prefix can also be nothing but a host.
            let whole = format!("{text}/*").parse::<TypedName>().ok();
            if let Some(host) =
                whole.filter(|it| it.pattern == Pattern::All && repository.as_str().contains('.'))
            {
                return Some(host);
            }
            name.pattern = Pattern::Under(repository);
        }
        Some(name)
    }

    /// Returns whether the command takes `text` as it is.
    pub fn accepts(self, text: &str) -> bool {
        let text = self.split(text).0;
        match self {
            Shape::Image | Shape::Tag => text.parse::<ImageName>().is_ok(),
            Shape::ImageOrRepository => {
                Shape::Image.accepts(text) || Shape::Repository.accepts(text)
            }
            Shape::Text => true,
            Shape::Repository => text.parse::<RepositoryName>().is_ok(),
            Shape::Prefix => Prefix::from_input(text).is_ok(),
            Shape::Pattern | Shape::Grant => text.parse::<Pattern>().is_ok(),
        }
    }

    /// Returns whether the command applies to all images of a repository.
    pub fn is_for_repositories(self) -> bool {
        matches!(
            self,
            Shape::Repository | Shape::Prefix | Shape::Pattern | Shape::Grant
        )
    }

    /// Writes `pattern` in this form, with the tag or digest of `name`. As in a container runtime, a
    /// digest overrides the tag, and the default tag is `latest`.
    pub fn render(self, pattern: &Pattern, name: &TypedName) -> Option<String> {
        let repository = match (self, pattern) {
            (Shape::Prefix, Pattern::Under(prefix)) => return Some(prefix.to_string()),
            (Shape::Prefix | Shape::Pattern | Shape::Grant, _) => return Some(pattern.to_string()),
            (Shape::Text, Pattern::Under(prefix)) => return Some(format!("{prefix}/")),
            (_, Pattern::Only(repository)) => repository,
            _ => return None,
        };
        Some(match (self, &name.tag, &name.digest) {
            (Shape::Repository, ..) => repository.to_string(),
            (Shape::Tag, Some(tag), _) | (_, Some(tag), None) => format!("{repository}:{tag}"),
            (_, _, Some(digest)) => format!("{repository}@{digest}"),
            (Shape::Image | Shape::Tag, None, None) => format!("{repository}:latest"),
            (_, None, None) => repository.to_string(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn converts_a_reference_to_each_form() {
        let digest = format!("sha256:{}", "a".repeat(64));
        let (pod, by_digest) = (
            format!("r.example:5000/team/app:v1@{digest}"),
            format!("team/app@{digest}"),
        );
        for (shape, text, expected) in [
            (Shape::Image, pod.as_str(), Some(by_digest.as_str())),
            (Shape::Tag, &pod, Some("team/app:v1")),
            (Shape::Repository, &pod, Some("team/app")),
            (Shape::Prefix, &pod, Some("team/app")),
            (Shape::Image, "team/app", Some("team/app:latest")),
            (Shape::Image, "team/*", None),
            (Shape::Prefix, "r.example", Some("*")),
            (Shape::Prefix, "team:v1", Some("team")),
            (Shape::Grant, "r.example:5000/team/*:pull", Some("team/*")),
            (Shape::Grant, "team/app:v1:pull", Some("team/app")),
        ] {
            let name = shape.parse(text).unwrap();
            assert!(!shape.accepts(text) || text == "r.example", "{text}");
            assert_eq!(
                shape.render(&name.pattern, &name).as_deref(),
                expected,
                "{text}"
            );
        }
        assert!(Shape::Grant.parse("r.example:5000/team/*").is_none());
    }
}
