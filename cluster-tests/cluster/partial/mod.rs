//! Partial failures: broken links, isolated regions, and the drills that simulate them.

mod bootstrap;
mod broken_link;
mod drills;
mod isolated;
mod status;
