//! `roadstead config`: validates and inspects a node's configuration without starting the node.
//!
//! A `Draft` holds the settings as they were read. Validating it yields a `Config`.

use std::net::TcpListener;
use std::path::{Path, PathBuf};

use crate::auth::read_supplied_secret;
use crate::blobs::Backend;
use crate::cli::output;
use crate::cli::output::Format;
use crate::client::{Failure, error_chain};
use crate::net::certs::chain::Chain;
use crate::net::certs::{Material, certified, join_secret_material};
use crate::node::config::{
    Config, Draft, Problem, Setting, holds_state, likely_mistakes, sample, startup_problems,
    unsafe_settings,
};
use crate::node::{Keyring, arbiter};
use crate::util::clock::wall_ms;
use crate::util::input_file;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Validate a configuration file
    ///
    /// Reports each error with its line number, suggests the closest match for an unknown key, and
    /// reports unusable certificates. Warns about likely mistakes, such as another region's address.
    #[command(
        after_help = "Examples:\n  roadstead config check --strict /etc/roadstead/roadstead.toml"
    )]
    Check {
        /// Configuration file (TOML)
        file: PathBuf,
        /// Also fail if `roadstead serve` could not start on this machine, for example because a certificate is unusable
        ///
        /// The node may be running, so this tests neither whether its ports are free, nor whether the region and the secrets key match its data.
        #[arg(long)]
        strict: bool,
    },
    /// Print a sample configuration with every key, its description and its default
    #[command(after_help = "Examples:\n  roadstead config sample > roadstead.toml")]
    Sample,
    /// Show the effective value and source of every key
    #[command(after_help = "Examples:\n  roadstead config show /etc/roadstead/roadstead.toml")]
    Show {
        /// Configuration file; if omitted, only environment variables and defaults apply
        file: Option<PathBuf>,
    },
}

pub fn run(command: Command, format: Format) -> Result<(), Failure> {
    match command {
        Command::Check { file, strict } => check(&file, strict, format),
        Command::Sample => output::print(&sample()),
        Command::Show { file } => {
            let draft = draft(file.as_deref())?;
            format.show(&draft.settings(), |settings| render(settings))
        }
    }
}

/// Validates `file`. Conditions that would only prevent `roadstead serve` from starting, such as
/// an unreadable certificate, fail the command only if it `is_strict`, and are otherwise notes.
fn check(file: &Path, is_strict: bool, format: Format) -> Result<(), Failure> {
    let (draft, mut notes) = draft(Some(file))?.with_placeholders();
    let config = validate(draft, file)?;
    let mut warnings = Vec::from_iter(certificate_warning(&config));
    // Placeholders would look like mistakes.
    if notes.is_empty() {
        notes = startup_problems(&config);
        warnings.extend(likely_mistakes(&config));
        // A member of a cluster whose upgrade is not finalized starts with these settings.
        let found = unsafe_settings::of_new_cluster(&config);
        match holds_state(&config.data_dir) {
            true => warnings.extend(found),
            false => notes.extend(found),
        }
    }
    notes.extend(certificate_problems(&config));
    if let (Some(file), Some(region)) = (&config.join_secret, &config.region) {
        notes.extend(join_secret_material(file, region).err());
    }
    if let Some(Err(error)) = config.admin_token.as_deref().map(read_supplied_secret) {
        notes.push(format!("cluster.admin_token_file: {error}"));
    }
    if let Err(error) = Keyring::open(config.key_file().as_deref()) {
        notes.push(format!("secrets.key_file: {error}"));
    }
    if is_strict {
        notes.extend(machine_problems(&config));
        notes.extend(
            arbiter::open(&config)
                .err()
                .map(|error| error_chain(&error)),
        );
    }
    for warning in &warnings {
        output::eprint(&format!("warning: {warning}\n"));
    }
    if is_strict && !notes.is_empty() {
        return Err(Failure::refused(
            format!(
                "{} is not usable on this machine: {}",
                file.display(),
                notes.join("; ")
            ),
            "correct this, and check the file again before you start or restart the node",
        ));
    }
    let result = serde_json::json!({"valid": true, "notes": notes, "warnings": warnings});
    format.show(&result, |_| {
        if notes.is_empty() {
            return match warnings.len() {
                0 => format!("{}: valid\n", file.display()),
                count => format!("{}: valid, with {count} warning(s)\n", file.display()),
            };
        }
        let mut text = format!(
            "{}: valid, but `roadstead serve` cannot start until the following is resolved:\n",
            file.display()
        );
        for note in &notes {
            text.push_str(&format!("note: {note}\n"));
        }
        text
    })
}

/// Returns the listen addresses that this machine lacks, and the paths that cannot be directories.
fn machine_problems(config: &Config) -> Vec<String> {
    let mut problems = Vec::new();
    for (key, address) in [
        ("registry.listen", config.registry_listen),
        ("peer.listen", config.peer_listen),
        ("ops.listen", config.ops_listen),
    ] {
        // A running node holds the configured port.
        let mut any_port = address;
        any_port.set_port(0);
        if let Err(error) = TcpListener::bind(any_port) {
            problems.push(format!("{key}: cannot listen on {address}: {error}"));
        }
    }
    let mut directories = vec![("node.data_dir", &config.data_dir)];
    if let Some(Backend::Directory(path)) = &config.store {
        directories.push(("blobs.store", path));
    }
    for (key, path) in directories {
        // A dangling link exists too.
        let existing = path.ancestors().find(|it| it.symlink_metadata().is_ok());
        if let Some(file) = existing.filter(|it| !it.is_dir()) {
            problems.push(format!("{key}: {} is not a directory", file.display()));
        }
    }
    problems
}

/// Returns why clients may reject a registry certificate with which the node starts.
fn certificate_warning(config: &Config) -> Option<String> {
    let chain = Chain::parse(&certified(config.registry_tls.as_ref()?).ok()?.cert)?;
    let names = config.client_names();
    let problem = chain
        .fault(&names, wall_ms())
        .or(chain.warning(&names, None))?;
    Some(format!("registry.cert {problem}"))
}

/// Returns a message for each problem with the configured certificate and key files.
fn certificate_problems(config: &Config) -> Vec<String> {
    let mut notes = Vec::new();
    if let Some(Err(error)) = config.registry_tls.as_ref().map(certified) {
        notes.push(format!(
            "registry.cert and registry.key: {}",
            error_chain(&error)
        ));
    }
    match config.peer_tls.as_ref().map(Material::load) {
        None => {}
        Some(Err(error)) => notes.push(format!(
            "peer.ca, peer.cert and peer.key: {}",
            error_chain(&error)
        )),
        Some(Ok(material)) => {
            let cert_region = material.leaf().map(|leaf| &leaf.region);
            if let (Some(cert_region), Some(node_region)) = (cert_region, &config.region)
                && cert_region != node_region
            {
                notes.push(format!(
                    "peer.cert was issued for region {cert_region}, but this node is in region \
                     {node_region}; issue a new certificate with \
                     `roadstead certs issue --region {node_region}`"
                ));
            }
        }
    }
    notes
}

fn render(settings: &[Setting]) -> String {
    output::Columns::of(settings)
        .column("KEY", |setting| &setting.key)
        .optional("VALUE", |setting| setting.value.as_ref())
        .optional("SOURCE", |setting| setting.from.as_ref())
        .render()
}

/// Loads the configuration file, if any, and the environment variables into an unvalidated draft.
fn draft(path: Option<&Path>) -> Result<Draft, Failure> {
    let mut draft = Draft::default();
    let mut problems = Vec::new();
    if let Some(path) = path {
        let content = input_file::read(path).map_err(|error| {
            let message = format!("failed to read {}: {error}", path.display());
            Failure::refused(message, "check that the file exists and is readable")
        })?;
        problems.extend(draft.add_file(path, &content));
    }
    problems.extend(draft.add_environment(std::env::vars_os()));
    if problems.is_empty() {
        Ok(draft)
    } else {
        Err(invalid_config(&problems))
    }
}

fn validate(draft: Draft, path: &Path) -> Result<Config, Failure> {
    let config = draft.check(&path.display().to_string());
    config.map_err(|problems| invalid_config(&problems))
}

/// Loads and validates a node's configuration from `path` and the environment.
pub fn read(path: &Path) -> Result<Config, Failure> {
    validate(draft(Some(path))?, path)
}

/// Converts configuration problems into a failure that lists one problem per line.
pub fn invalid_config(problems: &[Problem]) -> Failure {
    let lines: Vec<String> = problems.iter().map(Problem::to_string).collect();
    Failure::refused(
        lines.join("\n"),
        "fix the configuration, then validate it with `roadstead config check FILE`",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_foreign_address_and_a_file_are_problems_but_a_busy_port_is_not() {
        let (dir, busy) = (
            tempfile::tempdir().unwrap(),
            TcpListener::bind("127.0.0.1:0").unwrap(),
        );
        let file = dir.path().join("roadstead.toml");
        let problems = |data_dir: &Path, listen: &str| {
            let text = format!(
                "node = {{ region = 'r1', data_dir = {data_dir:?} }}\ncluster.bootstrap = true\nregistry.listen = {listen:?}\n"
            );
            std::fs::write(&file, text).unwrap();
            machine_problems(&read(&file).unwrap())
        };
        let (new, listen) = (dir.path().join("new"), busy.local_addr().unwrap());
        assert_eq!(problems(&new, &listen.to_string()), [""; 0]);
        let found = problems(&file.join("data"), &listen.to_string());
        assert!(found[0].ends_with("roadstead.toml is not a directory"));
        let link = dir.path().join("link");
        std::os::unix::fs::symlink(&new, &link).unwrap();
        assert_eq!(problems(&link, &listen.to_string()).len(), 1);
        let found = problems(&new, "203.0.113.7:5000");
        assert!(found[0].starts_with("registry.listen: cannot listen on"));
    }
}
