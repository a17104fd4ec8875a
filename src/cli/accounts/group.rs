//! `roadstead group`: manages groups, whose members inherit the group's grants.
//!
//! A grant gives permissions on the repositories that match a pattern, as in `acme/*:pull,push`.

use crate::api::endpoints::{
    AddGroupMember, CreateGroup, DeleteGroup, ListGroups, RemoveGroupMember,
};
use crate::api::types::{Groups, NewGroup};
use crate::cli::accounts::arguments::{GRANTS_HELP, GrantArgs};
use crate::cli::accounts::session::{EMPTY_LIST, Grantee, Session, path_segment, permanent_grant};
use crate::cli::connection::Connection;
use crate::cli::login::grants;
use crate::cli::output;
use crate::cli::output::Format;
use crate::client::Failure;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Create a group
    ///
    /// All members of a group have the group's grants.
    #[command(after_help = format!("{GRANTS_HELP}\n\nExamples:\n  roadstead group add devs --grant 'acme/*:pull,push'"))]
    Add {
        /// Group name (a-z, A-Z, 0-9 and . _ @ + -)
        name: String,
        /// Grant permissions, as PATTERN:PERMISSION[,PERMISSION…] (repeatable)
        #[arg(long = "grant", value_name = "GRANT")]
        grants: Vec<String>,
    },
    /// List groups with their grants and members
    List,
    /// Delete a group
    ///
    /// Its members lose the group's grants.
    Remove {
        /// Group name
        name: String,
    },
    /// Add a user to a group
    #[command(visible_alias = "add-member")]
    #[command(after_help = "Examples:\n  roadstead group join devs ann")]
    Join {
        /// Group name
        group: String,
        /// User name
        #[arg(value_name = "USER")]
        member: String,
    },
    /// Remove a user from a group
    #[command(visible_alias = "remove-member")]
    Leave {
        /// Group name
        group: String,
        /// User name
        #[arg(value_name = "USER")]
        member: String,
    },
    /// Grant permissions to a group
    ///
    /// Replaces any existing grant for the same pattern.
    #[command(after_help = format!("{GRANTS_HELP}\n\nExamples:\n  roadstead group grant devs 'shared/*:pull'"))]
    Grant(GrantArgs),
    /// Remove a grant from a group
    ///
    /// To delete the group, use `roadstead group remove`.
    #[command(after_help = "Examples:\n  roadstead group ungrant devs 'shared/*'")]
    Ungrant {
        /// Group name
        name: String,
        /// Pattern of the grant to remove, for example 'acme/*'
        pattern: String,
    },
}

pub async fn run(command: Command, connection: Connection, format: Format) -> Result<(), Failure> {
    let session = Session::open(connection, format)?;
    match command {
        Command::Add { name, grants } => {
            let body = NewGroup {
                grants: grants.into_iter().map(permanent_grant).collect(),
            };
            let name = path_segment(&name)?;
            let message = format!(
                "Group {name} was created. Add users with: roadstead group join {name} USER"
            );
            session.change(CreateGroup { name, body }, &message).await
        }
        Command::List => {
            let list = session.send(ListGroups {}).await?;
            format.show(&list, render)
        }
        Command::Remove { name } => {
            let message = format!("Group {name} was deleted.");
            let name = path_segment(&name)?;
            session.change(DeleteGroup { name }, &message).await
        }
        Command::Join { group, member } => {
            let message = format!("Added {member} to group {group}.");
            let request = AddGroupMember {
                name: path_segment(&group)?,
                account: path_segment(&member)?,
            };
            session.change(request, &message).await
        }
        Command::Leave { group, member } => {
            let request = RemoveGroupMember {
                name: path_segment(&group)?,
                account: path_segment(&member)?,
            };
            let was_member = is_member(&session, &group, &member).await?;
            let changed = session.send(request).await?;
            // The removal has succeeded, even if its result cannot be read.
            let message = match (was_member, is_member(&session, &group, &member).await) {
                (Some(false), _) => {
                    format!("{member} was not a member of group {group}, so nothing changed.")
                }
                (_, Ok(Some(true))) => format!(
                    "{member} is still a member of group {group}, through an identity provider."
                ),
                _ => format!("Removed {member} from group {group}."),
            };
            session.show(&changed, &message)
        }
        Command::Grant(grant) => {
            let list = session.send(ListGroups {}).await?;
            let group = list.groups.iter().find(|group| group.name == grant.name);
            let before = group.map_or(&[][..], |group| &group.grants);
            session.grant(Grantee::Group, &grant, before).await
        }
        Command::Ungrant { name, pattern } => session.revoke(Grantee::Group, &name, &pattern).await,
    }
}

/// Returns whether `member` belongs to `group`, or `None` if the caller cannot see the group.
async fn is_member(session: &Session, group: &str, member: &str) -> Result<Option<bool>, Failure> {
    let list = session.send(ListGroups {}).await?;
    let group = list.groups.iter().find(|other| other.name == group);
    Ok(group.map(|group| group.members.iter().any(|other| other == member)))
}

fn render(list: &Groups) -> String {
    if list.groups.is_empty() {
        return EMPTY_LIST.to_owned();
    }
    output::Columns::of(&list.groups)
        .column("NAME", |group| &group.name)
        .column("GRANTS", |group| grants(&group.grants))
        .column("MEMBERS", |group| group.members.join(" "))
        .render()
}
