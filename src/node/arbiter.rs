//! Opens the store of the arbiter. Opening makes no request, so an outage cannot delay a start.

use std::sync::Arc;

use crate::blobs::ConditionalBucket;
use crate::node::config::Config;
use crate::node::error::NodeError;
use crate::util::conditional_store::ConditionalStore;
use crate::util::directory_store::DirectoryStore;
use crate::util::tuning::Tuning;

/// Returns the configured store, for a command that runs without a node.
pub(crate) fn open(config: &Config) -> Result<Option<Arc<dyn ConditionalStore>>, NodeError> {
    open_with(config, &Tuning::load())
}

/// Returns the directory that `tuning` names, or else the bucket in `arbiter.store`.
pub(super) fn open_with(
    config: &Config,
    tuning: &Tuning,
) -> Result<Option<Arc<dyn ConditionalStore>>, NodeError> {
    if let Some(directory) = &tuning.arbiter_directory {
        return Ok(Some(Arc::new(DirectoryStore::new(directory.clone()))));
    }
    let Some(address) = &config.arbiter else {
        return Ok(None);
    };
    let bucket = ConditionalBucket::open(address).map_err(NodeError::Arbiter)?;
    Ok(Some(Arc::new(bucket)))
}
