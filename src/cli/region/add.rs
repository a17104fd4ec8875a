//! `roadstead region add`, `add-node` and `cancel-add`: create and revoke join tokens.
//!
//! Adding a region shows the effect on failure tolerance, and prints the `roadstead serve` command
//! to run on the new machine.
//!
//! A join token is a secret that admits a new node to the cluster. The server returns it in a
//! `JoinInvitation`, with the settings that the node needs. The `on-unmet` policy decides whether a
//! push that cannot get enough replicas waits or is accepted.

use std::io::IsTerminal;
use std::net::SocketAddr;

use crate::api::endpoints::{CancelJoins, CreateJoinToken, GetPolicy, ListRegions, SetPolicy};
use crate::api::types::{
    ExpectedFill, JoinInvitation, JoinTokenRequest, PolicyPreviewQuery, PolicyValues,
};
use crate::cli::images::risk::{current_impact, render_images};
use crate::cli::output::Format;
use crate::cli::region::tolerance::render_tolerance;
use crate::cli::{input, output};
use crate::client::{Client, Failure};
use crate::model::topology::{RegionName, Role};
use crate::node::config::peer_address;

pub(super) const ADDRESS_PLACEHOLDER: &str = "ADDRESS-OF-THE-NEW-MACHINE:5010";
/// Placeholders for the new region's registry TLS files, which its operator must supply.
const CERT_PLACEHOLDER: &str = "CERTIFICATE.pem";
const KEY_PLACEHOLDER: &str = "KEY.pem";

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the new region (lowercase letters, digits and '-')
    region: RegionName,
    /// Set the role of the new region [default: the node's configured role, or voter with a join token]
    #[arg(long, value_enum)]
    role: Option<Role>,
    /// Set the `on-unmet` policy for all repositories, which applies when a push cannot reach enough regions.
    /// If omitted, prompts when you add the second region that stores blobs
    #[arg(long, value_enum, value_name = "ACTION")]
    on_unmet: Option<OnUnmet>,
    /// Show what would change, without creating a join token
    #[arg(long)]
    dry_run: bool,
    /// Set how long the join token is valid, in hours
    #[arg(long, default_value_t = 24)]
    hours: u64,
    /// Set the address that other regions use to reach the new node
    #[arg(long, value_name = "HOST:PORT", value_parser = |text: &str| peer_address(text.to_owned()))]
    peer_advertise: Option<String>,
    /// Set the new node's data directory in the printed command
    #[arg(long, value_name = "DIR", default_value = "/var/lib/roadstead")]
    node_data_dir: String,
}

#[derive(Debug, clap::Args)]
pub struct NodeArgs {
    /// Region name
    region: RegionName,
    /// Check whether the region can have a standby node, without creating a join token
    #[arg(long)]
    dry_run: bool,
    /// Set how long the join token is valid, in hours. A node that loses its disk can rejoin with the token
    /// until it expires
    #[arg(long, default_value_t = 24)]
    hours: u64,
    /// Set the address that other nodes use to reach the new node
    #[arg(long, value_name = "HOST:PORT", value_parser = |text: &str| peer_address(text.to_owned()))]
    peer_advertise: Option<String>,
    /// Set the new node's data directory in the printed command
    #[arg(long, value_name = "DIR", default_value = "/var/lib/roadstead")]
    node_data_dir: String,
}

impl From<NodeArgs> for Args {
    fn from(args: NodeArgs) -> Args {
        Args {
            region: args.region,
            role: Some(Role::Standby),
            on_unmet: None,
            dry_run: args.dry_run,
            hours: args.hours,
            peer_advertise: args.peer_advertise,
            node_data_dir: args.node_data_dir,
        }
    }
}

/// The JSON output of `region add`.
#[derive(serde::Serialize)]
struct Added<'a> {
    #[serde(flatten)]
    invitation: &'a JoinInvitation,
    /// The command that starts the new node. `None` on a dry run.
    command: Option<Vec<String>>,
}

pub async fn run(args: Args, client: &Client, format: Format) -> Result<(), Failure> {
    let Args {
        region,
        role,
        dry_run,
        hours,
        peer_advertise,
        node_data_dir,
        on_unmet,
    } = args;
    let name = region.to_string();
    let body = JoinTokenRequest {
        role,
        hours: Some(hours),
        dry_run,
    };
    let invitation = client.send(CreateJoinToken { name, body }).await?;
    let advertise = peer_advertise.as_deref().unwrap_or(ADDRESS_PLACEHOLDER);
    let command = serve_command(&invitation, &node_data_dir, advertise);
    let added = Added {
        invitation: &invitation,
        command,
    };
    format.show(&added, |added| {
        let mut text = render_effect(&invitation);
        if invitation.is_role_open
            && (invitation.is_listed || !dry_run && invitation.token.is_none())
        {
            text += "if the node is configured with another role, it keeps that role\n";
        }
        if invitation.is_listed
            && !dry_run
            && peer_advertise.is_none()
            && role != Some(Role::Standby)
        {
            return text + &format!("\nnext: within {hours} h, start the node of {region}\n");
        }
        text + &render(added, hours, dry_run)
    })?;
    let regions = invitation.tolerance.data_regions;
    // With exactly two data regions, the loss of either one leaves pushes under-replicated.
    let needs_policy_choice = regions.after == 2 && regions.before < 2 && !dry_run;
    let on_unmet = match on_unmet {
        Some(chosen) => Some(chosen),
        None if needs_policy_choice && format == Format::Table => prompt_on_unmet(client).await?,
        None => None,
    };
    match on_unmet.filter(|_| !dry_run) {
        Some(on_unmet) => set_on_unmet(client, on_unmet).await,
        None => Ok(()),
    }
}

/// The behavior of pushes when too few regions are reachable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum OnUnmet {
    /// Pushes wait for the other region and fail if it does not return in time
    Hold,
    /// Pushes succeed with a single replica and a warning
    Accept,
}

/// Prompts for the `on-unmet` policy. Returns `None` if stdin is not a terminal, since the policy
/// can also be set later, or if the policy is already set.
async fn prompt_on_unmet(client: &Client) -> Result<Option<OnUnmet>, Failure> {
    if !std::io::stdin().is_terminal() {
        return Ok(None);
    }
    let request = GetPolicy {
        prefix: "*".to_owned(),
        query: PolicyPreviewQuery::default(),
    };
    if client.send(request).await?.set.contains_key("on-unmet") {
        return Ok(None);
    }
    let question = "\nIf one of the two regions is down, should pushes wait (hold), or succeed with a single replica \
                    and a warning (accept)? [hold] ";
    output::print(question)?;
    match input::read_line("the answer")?.trim() {
        "accept" => Ok(Some(OnUnmet::Accept)),
        "" | "hold" => Ok(Some(OnUnmet::Hold)),
        other => Err(Failure::refused(
            format!(
                "invalid choice {other:?}: expected hold or accept; the join token was created, but the policy was not changed"
            ),
            "set the policy with `roadstead policy set '*' on-unmet=hold` or `on-unmet=accept`",
        )),
    }
}

async fn set_on_unmet(client: &Client, on_unmet: OnUnmet) -> Result<(), Failure> {
    let value = match on_unmet {
        OnUnmet::Hold => "hold",
        OnUnmet::Accept => "accept",
    };
    let prefix = "*".to_owned();
    let body = PolicyValues::from([("on-unmet".to_owned(), value.into())]);
    client.send(SetPolicy { prefix, body }).await?;
    Ok(())
}

/// Revokes the join tokens for `region`.
pub async fn cancel(
    region: &RegionName,
    yes: bool,
    client: &Client,
    format: Format,
) -> Result<(), Failure> {
    let list = client.send(ListRegions {}).await?;
    if list.awaited.contains(&region.to_string()) {
        output::eprint(&format!(
            "warning: this ends the wait for {region}, so pushes that needed it are acknowledged with fewer replicas\n"
        ));
        if let Some(awaited) = current_impact(client).await?.awaited
            && awaited.regions.contains(&region.to_string())
        {
            output::eprint(&format!(
                "warning: give up only if the disk of {region} is destroyed; it may have the only replicas of these images:\n{}",
                render_images(&awaited.images)
            ));
        }
        // A script gives up on a replacement without `--yes`.
        let asks = output::is_interactive() || list.survivors.contains(region.as_str());
        if asks && !output::confirm(client.cluster(), "Give up waiting?", yes)? {
            return Ok(());
        }
    }
    let name = region.to_string();
    let canceled = client.send(CancelJoins { name }).await?;
    format.show(&canceled, |canceled| {
        let name = if canceled.is_blocked {
            format!("blocked until you run `roadstead region add {region}`")
        } else {
            "not blocked, because it is a member".to_owned()
        };
        let tokens = canceled.tokens;
        format!(
            "Join tokens revoked for {region}: {tokens}\nFor the join secret and for certificates \
             from your own CA, {region} is {name}.\n"
        )
    })
}

/// Returns the `roadstead serve` command for the new machine, or `None` if there is no token.
pub(super) fn serve_command(
    invitation: &JoinInvitation,
    data_dir: &str,
    advertise: &str,
) -> Option<Vec<String>> {
    let token = invitation.token.as_deref()?;
    // Behind NAT, the advertised address does not belong to the machine.
    let port = advertise.rsplit_once(':').map_or("5010", |(_, port)| port);
    let peer_listen = match advertise.parse::<SocketAddr>() {
        Ok(address) if address.ip().is_loopback() => address.to_string(),
        Ok(SocketAddr::V6(_)) => format!("[::]:{port}"),
        _ => format!("0.0.0.0:{port}"),
    };
    let role = invitation.role.to_string();
    let mut command = vec![
        "roadstead",
        "serve",
        "--data-dir",
        data_dir,
        "--region",
        &invitation.region,
        "--role",
        &role,
        "--raft-profile",
        &invitation.raft_profile,
    ];
    // Without TLS, the registry keeps its default address on loopback.
    if invitation.role.serves_registry() && invitation.registry_tls {
        command.extend(["--registry-listen", "0.0.0.0:5000"]);
        command.extend(["--registry-cert", CERT_PLACEHOLDER]);
        command.extend(["--registry-key", KEY_PLACEHOLDER]);
    }
    command.extend(["--peer-listen", &peer_listen, "--peer-advertise", advertise]);
    for address in &invitation.join {
        command.extend(["--join", address]);
    }
    command.extend(["--join-token", token]);
    Some(command.into_iter().map(str::to_owned).collect())
}

fn render_effect(invitation: &JoinInvitation) -> String {
    let JoinInvitation { region, role, .. } = invitation;
    match role {
        Role::Standby => {
            let warnings = invitation.tolerance.warnings.iter();
            let warnings = String::from_iter(warnings.map(|text| format!("warning: {text}\n")));
            format!("a standby node will join {region}\n{warnings}")
        }
        _ => {
            let fill = invitation.expected_fill.as_ref();
            format!(
                "{region} will join as a {role}\n{}{}",
                render_tolerance(&invitation.tolerance),
                fill.map_or_else(String::new, |fill| render_fill(region, fill))
            )
        }
    }
}

fn render_fill(region: &str, fill: &ExpectedFill) -> String {
    let total = output::bytes(fill.total_bytes);
    let mut text = if fill.total_bytes == 0 {
        String::new()
    } else if fill.bytes == fill.total_bytes {
        format!("{region} will receive all {total} of the registry\n")
    } else {
        let bytes = output::bytes(fill.bytes);
        format!(
            "{region} will receive {bytes} of the registry's {total} as replicas\n\
             its first fill also caches any other running or recently used images that it may store\n"
        )
    };
    for limit in &fill.limits {
        let prefix = &limit.prefix;
        let value = match fill.supports_all {
            true => "all".to_owned(),
            false => limit.regions.to_string(),
        };
        text += &format!(
            "the policy of {prefix} stores each blob in only {} of {} regions; to store it in all of them, run \
             `roadstead policy set '{prefix}' copies={value}`\n",
            limit.copies, limit.regions
        );
    }
    text
}

fn render(added: &Added<'_>, hours: u64, dry_run: bool) -> String {
    let Added {
        invitation,
        command,
    } = added;
    let JoinInvitation { region, role, .. } = invitation;
    let mut text = String::new();
    match command {
        None if !dry_run => {
            text + &format!(
                "\nthe name {region} is unblocked: any certificate for {region} from your CA can now join; \
                 start the new node with `cluster.join`, or undo this with `roadstead region cancel-add {region}`\n"
            )
        }
        None if invitation.needs_own_certificate => text + "\nnothing was changed\n",
        None => {
            text + &format!(
                "\nnothing was changed; if the nodes have `cluster.regions`, list {region} there and start its node; \
                 otherwise, run again without `--dry-run` to create a join token for {region}\n"
            )
        }
        Some(command) => {
            text += "\nThe command below runs in the foreground. To run the node as a service, with `external_urls`, `trusted_proxies` \
                     and an ops address, follow \"Add a region\" in docs/operate/regions.md.\n";
            if role.serves_registry() && !invitation.registry_tls {
                text += "The command serves clients only on 127.0.0.1. To serve other machines, add `--registry-listen` and set up TLS, \
                         as described in docs/install/tls.md.\n";
            }
            text += &match role {
                Role::Standby => format!(
                    "\nThe join token below is valid for {hours} h and admits any number of nodes to {region}. Keep it secret. \
                     Run this command on the new machine, with the same [blobs] settings and credentials as the existing node:\n\n"
                ),
                _ => format!(
                    "\nThe join token below is valid for {hours} h and admits one node as region {region}. Keep it secret. \
                     Run this command on the new machine:\n\n"
                ),
            };
            text += &format!("{}\n", command.join(" "));
            if command.iter().any(|word| word == CERT_PLACEHOLDER) {
                text += &format!(
                    "\nThe other regions serve clients over TLS. Replace {CERT_PLACEHOLDER} and {KEY_PLACEHOLDER} with a certificate and key \
                     for the new region's host name.\n"
                );
            }
            text
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn render(added: &Added<'_>, hours: u64, dry_run: bool) -> String {
        render_effect(added.invitation) + &super::render(added, hours, dry_run)
    }
    use crate::api::types::{CopiesLimit, FromTo, Tolerance};

    fn invitation(token: Option<&str>) -> JoinInvitation {
        let one_to_two = FromTo {
            before: 1,
            after: 2,
        };
        JoinInvitation {
            region: "r2".to_owned(),
            role: Role::Voter,
            token: token.map(str::to_owned),
            is_listed: false,
            is_role_open: false,
            needs_own_certificate: false,
            expected_fill: None,
            expires_at_ms: None,
            join: vec!["192.0.2.1:5010".to_owned()],
            raft_profile: "global".to_owned(),
            registry_tls: false,
            tolerance: Tolerance {
                voters: one_to_two,
                quorum: one_to_two,
                failure_tolerance: FromTo {
                    before: 0,
                    after: 0,
                },
                data_regions: one_to_two,
                warnings: vec!["even".to_owned()],
            },
        }
    }

    #[test]
    fn serve_command_uses_advertised_address() {
        let with_ip = serve_command(&invitation(Some("rsj_t")), "/d", "192.0.2.2:5010").unwrap();
        assert_eq!(
            with_ip.join(" "),
            "roadstead serve --data-dir /d --region r2 --role voter --raft-profile global \
             --peer-listen 0.0.0.0:5010 --peer-advertise \
             192.0.2.2:5010 --join 192.0.2.1:5010 --join-token rsj_t"
        );
        for (advertise, listen) in [
            ("[2001:db8::2]:7", "[::]:7"),
            ("127.0.0.2:7", "127.0.0.2:7"),
        ] {
            let command = serve_command(&invitation(Some("t")), "/d", advertise).unwrap();
            assert!(
                command
                    .join(" ")
                    .contains(&format!("--peer-listen {listen} "))
            );
        }
        let with_host_name = serve_command(&invitation(Some("t")), "/d", "r2.example:7")
            .unwrap()
            .join(" ");
        assert!(
            with_host_name.contains("--peer-listen 0.0.0.0:7 --peer-advertise r2.example:7"),
            "{with_host_name}"
        );
    }

    #[test]
    fn serve_command_includes_tls_flags_except_for_witness() {
        let with_tls = JoinInvitation {
            registry_tls: true,
            ..invitation(Some("t"))
        };
        let command = serve_command(&with_tls, "/d", "r2.example:7")
            .unwrap()
            .join(" ");
        assert!(command.contains(
            "--registry-listen 0.0.0.0:5000 --registry-cert CERTIFICATE.pem --registry-key KEY.pem"
        ));
        let witness = JoinInvitation {
            role: Role::Witness,
            ..with_tls
        };
        let command = serve_command(&witness, "/d", "r2.example:7")
            .unwrap()
            .join(" ");
        assert!(!command.contains("--registry"), "{command}");
    }

    #[test]
    fn says_how_much_the_region_receives() {
        let mut fill = ExpectedFill {
            bytes: 2048,
            total_bytes: 2048,
            limits: Vec::new(),
            supports_all: true,
        };
        assert_eq!(
            render_fill("r4", &fill),
            "r4 will receive all 2.0 KiB of the registry\n"
        );
        fill.bytes = 0;
        fill.limits.push(CopiesLimit {
            prefix: "*".to_owned(),
            copies: 3,
            regions: 4,
        });
        let text = render_fill("r4", &fill);
        assert!(text.starts_with("r4 will receive 0 B of the registry's 2.0 KiB as replicas\n"));
        assert!(text.contains("its first fill also caches"), "{text}");
        assert!(text.contains("policy set '*' copies=all"), "{text}");
        fill.supports_all = false;
        assert!(render_fill("r4", &fill).contains("policy set '*' copies=4"));
    }

    #[test]
    fn dry_run_offers_no_token_if_the_cluster_issues_none() {
        for needs_own_certificate in [true, false] {
            let invitation = JoinInvitation {
                needs_own_certificate,
                ..invitation(None)
            };
            let added = Added {
                invitation: &invitation,
                command: None,
            };
            let offers_token = render(&added, 24, true).contains("create a join token");
            assert_eq!(offers_token, !needs_own_certificate);
        }
    }

    #[test]
    fn dry_run_shows_changes_without_token() {
        let added = Added {
            invitation: &invitation(None),
            command: None,
        };
        let text = render(&added, 24, true);
        assert!(text.contains("voters              1 -> 2\n"), "{text}");
        assert!(
            text.contains("warning: even\n") && text.contains("nothing was changed"),
            "{text}"
        );
        assert_eq!(
            serve_command(&invitation(None), "/d", ADDRESS_PLACEHOLDER),
            None
        );
    }
}
