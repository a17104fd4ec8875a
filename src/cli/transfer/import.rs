//! One pass of `import`: from whatever its source is, to the cluster.

use super::how::{How, exactly};
use super::place::{Place, is_list, place};
use crate::cli::connection::Client;
use crate::cli::output::{Failure, Progress};
use crate::remote::{Login, Remote};
use crate::transfer::{Choice, Counts, Order, Source, Target, Transfer, TransferError, read_list};
use std::io::Write;
use std::sync::Arc;

#[derive(Debug, clap::Args)]
pub struct Inward {
    /// A registry, one repository of it such as docker.io/library/nginx, its directory or bucket, an OCI layout, an archive
    /// of `docker save`, or a list (.yml, .json) of skopeo sync, regsync or zot
    #[arg(required = true)]
    source: Option<String>,
    /// What the repositories begin with here [default: they are called as there]
    prefix: Option<String>,
    /// Of a registry's directory or bucket: also so many images that each tag had before, for `roadstead tag rollback`
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    history: usize,
    /// Of a directory on the volume of the node of --data-dir: share its files by reflinks or hard links, and take no room
    #[arg(long)]
    link: bool,
    #[command(flatten)]
    pub(super) how: How,
}

fn readable(source: Result<Source, TransferError>) -> Result<Source, Failure> {
    let next = "`roadstead import --help` says what can be read";
    source.map_err(|error| Failure::refused(error.to_string(), next))
}

/// By its own logins; without one, by that of the command.
fn ordered(how: &How, order: &Order) -> Result<Source, Failure> {
    let Place::Registry(address, _) = place(&order.registry)? else {
        let next = "write it as registry.example.com";
        return Err(Failure::refused(
            format!("{} is no registry", order.registry),
            next,
        ));
    };
    let Some((user, password)) = order.login.clone() else {
        return Ok(Source::registry(vec![how.other(&address)?]));
    };
    let login = Login::Password { user, password };
    let remote = Remote::new(&address, Some(login), &order.ca);
    let remote = remote.map_err(|error| Failure::refused(error.to_string(), "check the list"));
    Ok(Source::registry(vec![remote?]))
}

impl Inward {
    pub(super) fn place(&self) -> Result<Place, Failure> {
        place(self.source.as_deref().unwrap_or_default())
    }

    pub fn prefix(&self) -> &str {
        self.prefix.as_deref().unwrap_or_default().trim_matches('/')
    }

    /// As `roadstead transfers` lists it.
    pub fn name(&self) -> Result<String, Failure> {
        Ok(format!("import {}", self.place()?))
    }

    /// Links are made by a node on the machine of a directory.
    pub fn check_link(&self, is_by_socket: bool) -> Result<(), Failure> {
        let is_directory = matches!(self.place()?, Place::Path(path) if path.is_dir());
        match !self.link || is_directory && is_by_socket {
            true => Ok(()),
            false => Err(Failure::refused(
                "--link needs a directory, and a node that runs on the same machine",
                "as in: roadstead import /var/lib/registry --link --data-dir /var/lib/roadstead",
            )),
        }
    }

    /// A list may name several.
    async fn sources(&self) -> Result<Vec<(Source, Choice)>, Failure> {
        let mut choice = self.how.choice(self.prefix())?;
        let source = match self.place()? {
            Place::Path(path) if is_list(&path) => {
                let next = "`roadstead import --help` says which lists are read";
                let orders = read_list(&path, self.prefix());
                let orders = orders.map_err(|error| Failure::refused(error.to_string(), next))?;
                for key in orders.iter().flat_map(|order| &order.unread) {
                    let _ = writeln!(std::io::stderr(), "{}: {key}", path.display());
                }
                let of = |order: Order| {
                    let (source, rules) = (ordered(&self.how, &order)?, order.choice.rules);
                    Ok((
                        source,
                        Choice {
                            rules,
                            ..choice.clone()
                        },
                    ))
                };
                return orders.into_iter().map(of).collect();
            }
            Place::Path(path) => readable(Source::path(&path).await)?,
            Place::Bucket(address) => readable(Source::bucket(&address).await)?,
            Place::Registry(address, name) => {
                if !name.is_empty() {
                    let (repository, tag) = name.split_once(':').unwrap_or((&name, ""));
                    let tags = Some(tag.to_owned()).filter(|tag| !tag.is_empty());
                    choice.rules[0].repositories = exactly(vec![repository.to_owned()]);
                    choice.rules[0].tags = exactly(tags.into_iter().collect());
                }
                Source::registry(vec![self.how.other(&address)?])
            }
        };
        Ok(vec![(source, choice)])
    }

    pub async fn pass(
        &self,
        client: &Client,
        counts: &Arc<Counts>,
        only_compares: bool,
    ) -> Result<(), Failure> {
        let mut progress = Progress::new(if only_compares { "compare" } else { "import" });
        for (source, choice) in self.sources().await? {
            let target = Target::registry(client.registries()?);
            let transfer = Transfer::new(source, target, choice, counts.clone())
                .only_comparing(only_compares)
                .with_history(self.history)
                .linking(self.link);
            self.how.copy(transfer, counts, &mut progress).await?;
        }
        Ok(())
    }
}
