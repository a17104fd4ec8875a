//! Single sign-on from the command line, using the OAuth device authorization flow (RFC 8628).
//!
//! The command prints a code, the user enters it in any browser, and the resulting identity token
//! is stored in the Docker configuration.

use std::time::Duration;

use secrecy::SecretString;
use tokio::time::Instant;

use crate::api::endpoints::{PollDeviceSignIn, StartDeviceSignIn};
use crate::api::types::{DeviceCode, DeviceRequest, DeviceState};
use crate::cli::connection::Connection;
use crate::cli::login::credentials::{store_credentials, who_am_i};
use crate::cli::output;
use crate::cli::output::Format;
use crate::client::{Client, Credential, Failure};

/// Added to the polling interval on `slow_down` (RFC 8628, section 3.5) and after an error.
const POLL_INTERVAL_INCREMENT: Duration = Duration::from_secs(5);
/// Caps the code lifetime and the polling interval that a provider requests.
const MAX_WAIT_SECONDS: u64 = 3600;

/// Signs in through `provider`, and stores the resulting identity token for each of `servers`.
/// Returns a client that uses it.
pub async fn sign_in(
    provider: &str,
    connection: Connection,
    servers: &[String],
    format: Format,
) -> Result<Client, Failure> {
    let client = connection.open()?.with_credential(Credential::None).quiet();
    let provider = provider.to_owned();
    let start = StartDeviceSignIn {
        provider: provider.clone(),
    };
    let code = client.send(start).await?;
    print_instructions(&code);
    let deadline =
        Instant::now() + Duration::from_secs(code.expires_in_seconds.min(MAX_WAIT_SECONDS));
    let mut poll_interval = Duration::from_secs(code.interval_seconds.clamp(1, MAX_WAIT_SECONDS));
    let body = DeviceRequest {
        device_code: code.device_code,
    };
    while Instant::now() < deadline {
        tokio::time::sleep(poll_interval).await;
        let poll = PollDeviceSignIn {
            provider: provider.clone(),
            body: body.clone(),
        };
        let response = match client.send(poll).await {
            Ok(response) => response,
            Err(failure) if failure.is_refused() => return Err(failure),
            // The code stays valid while the registry or a proxy is unavailable.
            Err(failure) => {
                let reason = failure.body().error.message;
                output::eprint(&format!("warning: {reason}; retrying\n"));
                poll_interval += POLL_INTERVAL_INCREMENT;
                continue;
            }
        };
        match (response.state, response.token) {
            (DeviceState::SignedIn, Some(token)) => {
                // Docker presents an identity token as a password with an empty username.
                let (name, password) = (String::new(), SecretString::from(token));
                let client = client.with_credential(Credential::User {
                    name: name.clone(),
                    password: password.clone(),
                });
                let identity = who_am_i(client.clone()).await?;
                store_credentials(servers, &name, &password, &identity, format)?;
                return Ok(client);
            }
            (DeviceState::SlowDown, _) => poll_interval += POLL_INTERVAL_INCREMENT,
            _ => {}
        }
    }
    Err(Failure::refused(
        "the sign-in code expired before it was entered",
        "run the command again to get a new code",
    ))
}

/// Prints the sign-in instructions to stderr, which leaves stdout for the command's result.
fn print_instructions(code: &DeviceCode) {
    let mut text = format!(
        "Open {} and enter the code {}\n",
        code.verification_uri, code.user_code
    );
    if let Some(uri_with_code) = &code.verification_uri_complete {
        text.push_str(&format!("or open {uri_with_code}\n"));
    }
    output::eprint(&text);
}
