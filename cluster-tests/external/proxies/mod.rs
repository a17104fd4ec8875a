//! Load balancers and TLS-terminating proxies in front of the regions.

pub mod balancers;
mod behind_tls;
mod routing;
