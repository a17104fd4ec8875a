//! The program that reports the images of a cluster, and how its nodes reach the regions.
//!
//! `source` lists the images, `node_setup` describes the nodes, `probes` tests the addresses, and
//! `program` sends the results.

mod node_setup;
mod probes;
mod program;
mod source;

pub use node_setup::NodeDeclarations;
pub use program::{Reporter, WRITE_TIMEOUT};
pub use source::Source;
