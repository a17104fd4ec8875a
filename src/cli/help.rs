//! The help screens that list their commands by topic.

use clap::Command;

/// Each heading with its commands, in the order in which they are shown.
pub const GROUPS: &[(&str, &[&str])] = &[
    ("Server commands", &["dev", "serve", "config"]),
    (
        "Image commands",
        &["image", "repo", "tag", "undelete", "recycle-bin"],
    ),
    (
        "Policy commands",
        &["policy", "signer", "retention", "hold", "usage"],
    ),
    (
        "Access commands",
        &[
            "login",
            "logout",
            "whoami",
            "user",
            "group",
            "robot",
            "access-key",
            "ci",
            "sso",
            "signing-key",
            "secrets",
            "audit",
        ],
    ),
    ("Kubernetes commands", &["in-use", "credential-provider"]),
    ("Configuration commands", &["apply", "dump"]),
    ("Integration commands", &["upstream", "webhook", "scanner"]),
    (
        "Migration commands",
        &["import", "export", "replication", "harbor", "transfers"],
    ),
    (
        "Cluster commands",
        &[
            "status",
            "jobs",
            "region",
            "maintenance",
            "upgrade",
            "certs",
            "risk",
            "drill",
            "selftest",
        ],
    ),
    (
        "Storage and recovery commands",
        &["backup", "recover", "gc", "scrub", "verify"],
    ),
    ("Other commands", &["version", "completions"]),
];

pub const REGION_GROUPS: &[(&str, &[&str])] = &[
    (
        "Membership commands",
        &[
            "list",
            "show",
            "add",
            "cancel-add",
            "end-wait",
            "drain",
            "resume",
            "remove",
            "replace",
            "add-node",
            "remove-node",
            "place",
        ],
    ),
    ("Role commands", &["promote", "demote", "remote", "prefer"]),
    ("Storage commands", &["move-blobs", "reclaim-blobs"]),
];

/// Replaces the longest lists of subcommands with groups.
pub fn grouped(root: Command) -> Command {
    with_groups(
        root,
        GROUPS,
        "\n\nRun `roadstead COMMAND --help` for details and examples.\n",
    )
    .mut_subcommand("region", |region| {
        with_groups(region, REGION_GROUPS, "{after-help}")
    })
}

fn with_groups(root: Command, groups: &[(&str, &[&str])], footer: &str) -> Command {
    let (header, literal) = (
        root.get_styles().get_header(),
        root.get_styles().get_literal(),
    );
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in groups {
        template += &format!("\n{header}{heading}:{header:#}\n");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let (name, about) = (
                command.get_name(),
                command.get_about().cloned().unwrap_or_default(),
            );
            let width = names.iter().map(|name| name.len() + 2).fold(13, usize::max);
            template += &format!("  {literal}{name:<width$}{literal:#}{about}");
            for alias in command.get_visible_aliases() {
                template += &format!(" [alias: {alias}]");
            }
            template.push('\n');
        }
    }
    template += &format!("\n{header}Options:{header:#}\n{{options}}{footer}");
    root.help_template(template)
}
