//! Classifies a failed TLS handshake by the types of its errors, so that no verdict depends on their text.

use std::error::Error as StdError;
use std::io;

use rustls::{AlertDescription, CertificateError, Error, OtherError};

/// Why one side of a connection has rejected the other side's certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rejection {
    /// The certificate has expired or is not valid yet, by the clock of the side that checked it.
    Dates,
    /// The certificate is for another host, region or node.
    Name,
    Untrusted,
}

/// A rejection with its own message, which a verifier carries inside a rustls error.
#[derive(Debug, thiserror::Error)]
#[error("{1}")]
pub(crate) struct RejectedCertificate(pub Rejection, pub String);

/// Returns `error` and each of its causes.
pub(crate) fn causes<'a>(
    error: &'a (dyn StdError + 'static),
) -> impl Iterator<Item = &'a (dyn StdError + 'static)> {
    std::iter::successors(Some(error), |&error| {
        // The source of an I/O error skips the error that it wraps.
        match error.downcast_ref().and_then(io::Error::get_ref) {
            Some(wrapped) => Some(wrapped as &(dyn StdError + 'static)),
            None => error.source(),
        }
    })
}

/// Returns the rustls error that caused `error`, if there is one.
pub(crate) fn tls_error<'a>(error: &'a (dyn StdError + 'static)) -> Option<&'a Error> {
    causes(error).find_map(|cause| cause.downcast_ref())
}

impl Rejection {
    /// Returns `None` unless either side's rejection of a certificate caused `error`.
    pub fn of(error: &(dyn StdError + 'static)) -> Option<Rejection> {
        match tls_error(error)? {
            Error::InvalidCertificate(error) => Some(match error {
                CertificateError::Expired
                | CertificateError::ExpiredContext { .. }
                | CertificateError::NotValidYet
                | CertificateError::NotValidYetContext { .. } => Rejection::Dates,
                CertificateError::NotValidForName
                | CertificateError::NotValidForNameContext { .. } => Rejection::Name,
                CertificateError::Other(OtherError(other)) => other
                    .downcast_ref()
                    .map_or(Rejection::Untrusted, |RejectedCertificate(kind, _)| *kind),
                _ => Rejection::Untrusted,
            }),
            // rustls also sends this alert for a certificate that is not valid yet.
            Error::AlertReceived(AlertDescription::CertificateExpired) => Some(Rejection::Dates),
            Error::AlertReceived(
                AlertDescription::BadCertificate
                | AlertDescription::UnsupportedCertificate
                | AlertDescription::CertificateRevoked
                | AlertDescription::CertificateUnknown
                | AlertDescription::CertificateRequired
                | AlertDescription::UnknownCA,
            ) => Some(Rejection::Untrusted),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn type_of_a_wrapped_error_decides_and_its_text_does_not() {
        let own = RejectedCertificate(Rejection::Name, "it has expired".to_owned());
        let own = CertificateError::Other(OtherError(Arc::new(own)));
        let alert = Error::AlertReceived;
        for (error, expected) in [
            (CertificateError::NotValidYet.into(), Some(Rejection::Dates)),
            (own.into(), Some(Rejection::Name)),
            (
                alert(AlertDescription::UnknownCA),
                Some(Rejection::Untrusted),
            ),
            // A gateway sends this until it has a route.
            (alert(AlertDescription::UnrecognisedName), None),
            (Error::General("certificate".to_owned()), None),
        ] {
            let wrapped = io::Error::other(io::Error::other(error));
            assert_eq!(Rejection::of(&wrapped), expected, "{wrapped}");
        }
        let text = io::Error::other("certificates.example.com refused the connection");
        assert_eq!(Rejection::of(&text), None);
    }
}
