//! Partial failures that need root or real clients: frozen file systems and slow links.

mod blob_volume;
mod frozen_node;
mod slow_link;
