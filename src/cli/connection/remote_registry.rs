//! The options for authenticating to a remote registry, such as the source of an import.

use std::io::IsTerminal;
use std::path::PathBuf;
use std::sync::OnceLock;

use secrecy::SecretString;

use crate::cli::connection::password::{password_from_stdin, prompt_password};
use crate::cli::input;
use crate::client::Failure;

const PASSWORD_ENV_VAR: &str = "ROADSTEAD_REGISTRY_PASSWORD";

#[derive(Debug, clap::Args)]
pub struct RemoteRegistryArgs {
    /// Log in to the remote registry as this user, or '' for anonymous access. Prompts for the password
    /// unless `--registry-password-stdin` or ROADSTEAD_REGISTRY_PASSWORD is set
    #[arg(long, value_name = "NAME")]
    pub registry_user: Option<String>,
    /// Read the remote registry password from stdin (one line; follows the `--password-stdin` line if both
    /// are used)
    #[arg(long, requires = "registry_user")]
    registry_password_stdin: bool,
    /// Trust these CA certificates (PEM) for the remote registry, in addition to the system trust store
    #[arg(long, value_name = "FILE")]
    pub registry_cacert: Option<PathBuf>,
    // Cached, because stdin and the prompt can be read only once.
    #[arg(skip)]
    password: OnceLock<Option<SecretString>>,
}

impl RemoteRegistryArgs {
    /// Returns the password for `--registry-user`, or `None` for anonymous access. Reads it only on
    /// the first call.
    pub fn password(&self) -> Result<Option<SecretString>, Failure> {
        if let Some(cached) = self.password.get() {
            return Ok(cached.clone());
        }
        let password = self.read_password()?;
        Ok(self.password.get_or_init(|| password).clone())
    }

    fn read_password(&self) -> Result<Option<SecretString>, Failure> {
        match &self.registry_user {
            None => Ok(None),
            Some(user) if user.is_empty() => Ok(None),
            Some(_) if self.registry_password_stdin => {
                password_from_stdin("the remote registry password").map(Some)
            }
            Some(_) if std::env::var_os(PASSWORD_ENV_VAR).is_some() => {
                std::env::var(PASSWORD_ENV_VAR)
                    .map(|password| Some(password.into()))
                    .map_err(|error| Failure::failed(&format!("read {PASSWORD_ENV_VAR}"), &error))
            }
            Some(user) if std::io::stdin().is_terminal() => {
                prompt_password(&format!("Remote registry password for {user}: ")).map(Some)
            }
            Some(_) => {
                let next_step = "pass the password on stdin with `--registry-password-stdin`";
                let reason =
                    "the remote registry password is required, but stdin is not a terminal";
                Err(Failure::refused(reason, next_step))
            }
        }
    }

    /// Returns the PEM contents of `--registry-cacert`, if it is set.
    pub fn ca(&self) -> Result<Option<String>, Failure> {
        input::read_optional_ca(self.registry_cacert.as_deref())
    }

    /// Returns the PEM with which this command itself connects, or an empty string. An empty file is
    /// refused, because there is no stored CA that it could remove.
    pub fn ca_for_connection(&self) -> Result<String, Failure> {
        match self.ca()? {
            Some(pem) if pem.trim().is_empty() => Err(Failure::refused(
                "the `--registry-cacert` file is empty",
                "pass a file with CA certificates in PEM format",
            )),
            pem => Ok(pem.unwrap_or_default()),
        }
    }
}
