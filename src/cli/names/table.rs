//! Every argument that names images or repositories of this registry.
//!
//! `image block`, `image unblock`, `image pulls` and `upstream test` are not listed, because the server
//! resolves their argument, which can also be an image ID or an upstream's name for the image.

use Role::{Destination, Filter, Read, Removal, Scope, Target};
use Shape::{Grant, Image, ImageOrRepository, Pattern, Prefix, Repository, Tag, Text};

use crate::cli::names::shape::Shape;

/// What a command does with a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Reads the object, and reports itself that it does not exist.
    Read,
    /// Reads the repositories that the name covers, of which there may be none.
    Filter,
    /// Changes the object, and reports itself that it does not exist.
    Target,
    /// Applies a change to the repositories that the name covers, now or later.
    Scope,
    /// Removes a setting, which may have been stored under a mistaken name.
    Removal,
    /// Creates repositories under the name.
    Destination,
}

/// The command, the ID of its argument, and the argument's form and role.
pub const NAME_ARGUMENTS: &[(&str, &str, Shape, Role)] = &[
    ("image list", "repository", Repository, Read),
    ("image find", "name", Text, Read),
    ("image find", "prefix", Prefix, Filter),
    ("image where", "image", Image, Read),
    ("image findings", "image", Image, Read),
    ("image wait", "image", Image, Read),
    ("image copy", "source", Image, Target),
    ("image copy", "destination", ImageOrRepository, Destination),
    ("image delete", "image", Image, Target),
    ("image pin", "image", Image, Target),
    ("repo show", "repository", Repository, Read),
    ("repo untagged", "repository", Repository, Read),
    ("repo delete", "repository", Repository, Target),
    ("tag history", "image", Tag, Read),
    ("tag rollback", "image", Tag, Target),
    ("undelete", "name", ImageOrRepository, Target),
    ("recycle-bin list", "repository", Pattern, Read),
    ("recycle-bin empty", "repository", Pattern, Target),
    ("policy show", "prefix", Prefix, Filter),
    ("policy set", "prefix", Prefix, Scope),
    ("policy unset", "prefix", Prefix, Removal),
    ("signer add", "prefix", Prefix, Scope),
    ("retention plan", "prefix", Prefix, Filter),
    ("retention run", "prefix", Prefix, Scope),
    ("hold set", "image", Image, Target),
    ("hold end", "image", Image, Target),
    ("usage", "prefix", Prefix, Filter),
    ("user add", "grants", Grant, Scope),
    ("user import", "grants", Grant, Scope),
    ("user grant", "grant", Grant, Scope),
    ("user ungrant", "pattern", Pattern, Removal),
    ("group add", "grants", Grant, Scope),
    ("group grant", "grant", Grant, Scope),
    ("group ungrant", "pattern", Pattern, Removal),
    ("robot create", "grants", Grant, Scope),
    ("robot grant", "grant", Grant, Scope),
    ("robot ungrant", "pattern", Pattern, Removal),
    ("access-key create", "grants", Grant, Scope),
    ("ci add", "grants", Grant, Scope),
    ("upstream add", "prefix", Prefix, Destination),
    ("upstream set", "prefix", Prefix, Destination),
    ("upstream pin", "image", ImageOrRepository, Target),
    ("upstream unpin", "image", ImageOrRepository, Target),
    ("webhook add", "prefix", Prefix, Scope),
    ("scanner add", "prefix", Prefix, Scope),
    ("import", "prefix", Prefix, Destination),
    ("import finish", "prefix", Prefix, Destination),
    ("replication add", "prefix", Prefix, Destination),
    ("replication set", "prefix", Prefix, Destination),
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::command::command_tree;

    /// Returns the arguments of `command` and its subcommands whose ID suggests a name.
    fn name_like(command: &clap::Command, path: &str) -> Vec<(String, String)> {
        let ids = [
            "image",
            "repository",
            "prefix",
            "grant",
            "grants",
            "pattern",
            "reference",
        ];
        let own = command
            .get_arguments()
            .map(|it| (path.trim().to_owned(), it.get_id().to_string()));
        let nested = command
            .get_subcommands()
            .flat_map(|it| name_like(it, &format!("{path} {}", it.get_name())));
        own.filter(|(_, id)| ids.contains(&id.as_str()))
            .chain(nested)
            .collect()
    }

    #[test]
    fn lists_every_argument_that_takes_a_name() {
        let root = command_tree();
        for (path, id, ..) in NAME_ARGUMENTS {
            let command = path
                .split(' ')
                .fold(&root, |it, name| it.find_subcommand(name).unwrap());
            assert!(
                command.get_arguments().any(|it| it.get_id() == id),
                "{path} {id}"
            );
        }
        let mut unlisted = name_like(&root, "");
        unlisted.retain(|(path, id)| !NAME_ARGUMENTS.iter().any(|it| (it.0, it.1) == (path, id)));
        let unlisted = Vec::from_iter(unlisted.iter().map(|(path, _)| path.as_str()));
        assert_eq!(
            unlisted,
            [
                "image block",
                "image unblock",
                "image pulls",
                "upstream test"
            ]
        );
    }
}
