//! The path parameters that endpoints of several subjects share.

use crate::model::endpoint::Parameter;

pub(super) const fn parameter(description: &'static str, example: &'static str) -> Parameter {
    Parameter {
        description,
        example,
    }
}

pub(super) const fn image(example: &'static str) -> Parameter {
    parameter(
        "`REPOSITORY:TAG` or `REPOSITORY@DIGEST`, with slashes unescaped",
        example,
    )
}

pub(super) const fn repository(example: &'static str) -> Parameter {
    parameter("Repository name, with slashes unescaped", example)
}

pub(super) const fn prefix(example: &'static str) -> Parameter {
    parameter(
        "Repository prefix (whole path components), or `*` for all repositories",
        example,
    )
}
