//! Checks the images, repositories, prefixes and grants on a command line before the command runs.

mod check;
mod command_line;
mod coverage;
mod shape;
mod table;

pub use check::check;
pub use command_line::CommandLine;
pub use coverage::describe_declared;
