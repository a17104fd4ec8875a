//! The credentials that a client presents to a server.

use secrecy::{ExposeSecret, SecretString};

use crate::net::remote::Login;

/// How a client authenticates to a server.
#[derive(Clone, Debug)]
pub enum Credential {
    /// Anonymous access.
    None,
    /// Basic authentication. An empty `name` means that `password` is a Docker identity token.
    User {
        name: String,
        password: SecretString,
    },
    /// A bearer token.
    Token(SecretString),
}

impl Credential {
    /// Returns whether both have the same account name and secret.
    pub(crate) fn is_same_as(&self, other: &Credential) -> bool {
        let parts = |credential: &Credential| match credential {
            Credential::None => None,
            Credential::User { name, password } => {
                Some((name.clone(), password.expose_secret().to_owned()))
            }
            Credential::Token(token) => Some((String::new(), token.expose_secret().to_owned())),
        };
        parts(self) == parts(other)
    }

    /// Converts this credential for the OCI registry client. Returns `None` for anonymous access.
    pub fn to_login(&self) -> Option<Login> {
        match self {
            Credential::None => None,
            Credential::User { name, password } => Some(Login::Password {
                user: name.clone(),
                password: password.clone(),
            }),
            Credential::Token(token) => Some(Login::Token(token.clone())),
        }
    }
}
