//! [`LayeredTree`], which creates, replaces and drops the layers of a tree while it is in use.
//!
//! Readers switch to new layers atomically, and a layer is dropped only after its last read has
//! ended. Nothing here is durable: after a crash, the tree restarts from a base file.

use std::io;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};

use bytes::Bytes;

use crate::db::kv::layered::base::Base;
use crate::db::kv::layered::block::pair_offsets;
use crate::db::kv::layered::cache::{Block, BlockCache};
use crate::db::kv::layered::layers::{ChangeLayer, Layers};
use crate::db::kv::layered::seal::{LAYER_PREFIX, Seal};
use crate::db::kv::layered::sidecar::{Checked, IndexedFile};
use crate::db::kv::memory::STATE_TREE_PREFIX;
use crate::db::kv::store::Kv;
use crate::db::kv::tree::Tree;
use crate::db::kv::write_behind;

/// Each failed merge leaves a frozen layer, and each layer uses memory and slows down reads.
const MAX_FROZEN_LAYERS: usize = 3;

/// The owner of a store's layers. All of its methods may block.
pub struct LayeredTree {
    kv: Kv,
    buffered: Arc<write_behind::Tree>,
    layers: Layers,
}

/// Opens the tree `name` as a layer, or creates a new one.
fn open_layer(kv: &Kv, name: Option<String>) -> io::Result<ChangeLayer> {
    let filter = name.is_none().then(Arc::default);
    let name = name.unwrap_or_else(|| {
        let number = |name: String| name.strip_prefix(LAYER_PREFIX)?.parse::<u64>().ok();
        let last = kv.tree_names().into_iter().filter_map(number).max();
        format!("{LAYER_PREFIX}{}", last.map_or(0, |last| last + 1))
    });
    let tree = kv.engine_tree(&name)?;
    Ok(ChangeLayer {
        name,
        tree,
        buffered: Arc::default(),
        filter,
    })
}

fn open_base(kv: &Kv, mut file: IndexedFile) -> io::Result<Arc<Base>> {
    let index = std::mem::take(&mut file.index);
    Ok(Arc::new(Base {
        file,
        index: Block {
            from_key: Vec::new(),
            last_key: Bytes::new(),
            offsets: pair_offsets(&index)?,
            pairs: index.into(),
        },
        cache: Mutex::new(BlockCache::new(kv.block_cache_bytes())),
        corruption: kv.damaged_file(),
    }))
}

fn fingerprint(file: Option<&IndexedFile>) -> String {
    file.map(IndexedFile::fingerprint).unwrap_or_default()
}

/// Drops every state tree that is not in `used`.
fn drop_unused(kv: &Kv, used: &[String]) -> io::Result<()> {
    let mut names = kv.tree_names();
    names.retain(|name| name.starts_with(STATE_TREE_PREFIX) && !used.contains(name));
    names.iter().try_for_each(|name| kv.drop_tree(name))
}

impl LayeredTree {
    /// Opens the tree over `file`. Reuses the layers that were sealed over the same file, and drops
    /// all other state trees. The keys with the given one-byte prefixes are cached in memory.
    pub fn open(
        kv: &Kv,
        file: Option<IndexedFile>,
        cached_prefixes: &'static [u8],
    ) -> io::Result<LayeredTree> {
        let names = Seal::layers_over(kv, &fingerprint(file.as_ref()))?;
        drop_unused(kv, &names)?;
        let mut names = names.into_iter();
        let base = file.map(|file| open_base(kv, file));
        let base = base.transpose()?;
        let active = open_layer(kv, names.next_back())?;
        let frozen = names.map(|name| open_layer(kv, Some(name)));
        let layers = Layers {
            active,
            frozen: frozen.collect::<io::Result<_>>()?,
            base,
        };
        let (active, capacity) = (layers.active.tree.clone(), kv.write_buffer_bytes());
        let mut buffered =
            write_behind::Tree::layered(active, layers.clone(), cached_prefixes, capacity)?;
        buffered.withheld = kv.withheld();
        Ok(LayeredTree {
            kv: kv.clone(),
            buffered: Arc::new(buffered),
            layers,
        })
    }

    /// Returns a handle for reads and writes, which stays valid when the layers change.
    pub fn handle(&self) -> Tree {
        Tree::Deferred(self.buffered.clone())
    }

    /// Returns a counter of the bytes written since the tree was opened or last frozen.
    pub fn changed_bytes(&self) -> Arc<AtomicU64> {
        self.buffered.changed_bytes.clone()
    }

    /// Freezes all writes so far. At the limit of frozen layers, the previous freeze stays in
    /// effect instead.
    pub fn freeze(&mut self) -> io::Result<()> {
        if self.layers.frozen.len() >= MAX_FROZEN_LAYERS {
            return Ok(());
        }
        let active = open_layer(&self.kv, None)?;
        self.buffered.freeze(|writes| {
            let mut frozen = std::mem::replace(&mut self.layers.active, active);
            frozen.buffered = Arc::new(writes);
            self.layers.frozen.push(frozen);
            self.layers.clone()
        })
    }

    /// Returns the layers for a merge, or `None` if none is frozen.
    pub fn frozen(&self) -> Option<&Layers> {
        (!self.layers.frozen.is_empty()).then_some(&self.layers)
    }

    /// Replaces the base and the frozen layers with `file`, the result of their merge.
    pub fn replace_frozen(&mut self, file: IndexedFile) -> io::Result<()> {
        let layers = self.over(file, self.layers.active.clone())?;
        self.buffered.swap_layers(layers.clone())?;
        self.layers = layers;
        drop_unused(&self.kv, &self.layers.tree_names())
    }

    /// Replaces the whole content with that of `file`.
    pub fn replace_all(&mut self, file: IndexedFile) -> io::Result<()> {
        let layers = self.over(file, open_layer(&self.kv, None)?)?;
        self.buffered.reset(layers.clone())?;
        self.layers = layers;
        drop_unused(&self.kv, &self.layers.tree_names())
    }

    fn over(&self, file: IndexedFile, active: ChangeLayer) -> io::Result<Layers> {
        Ok(Layers {
            active,
            frozen: Vec::new(),
            base: Some(open_base(&self.kv, file)?),
        })
    }

    /// Repairs the corruption that a read has found in the base, and then checks one of its groups,
    /// if a number is given.
    pub fn scrub(&self, group: Option<u64>) -> io::Result<Checked> {
        let base = self.layers.base.as_ref();
        base.map_or(Ok(Checked::End), |base| base.scrub(group))
    }

    /// Returns whether the base file must be written again to survive a restart.
    pub fn is_base_lost(&self) -> bool {
        self.layers
            .base
            .as_ref()
            .is_some_and(|base| base.file.is_lost())
    }

    /// Lets the next start discard the layers, and reuse the rest of the index.
    pub fn abandon(&self) -> io::Result<()> {
        self.buffered.hold_writes(usize::MAX)?;
        // No file has this fingerprint. A seal must name a tree.
        Seal::write(&self.kv, "none", &[open_layer(&self.kv, None)?.name])
    }

    /// Flushes and seals the layers. Later writes stay in memory, so that the seal remains valid.
    /// While any write is withheld, the layers are abandoned, and the next start replays the log.
    pub fn seal(&self) -> io::Result<()> {
        self.buffered.hold_writes(usize::MAX)?;
        let is_withheld =
            |layer: &ChangeLayer| !self.kv.withheld().keys(&layer.buffered).is_empty();
        if self.buffered.has_withheld_writes() || self.layers.frozen.iter().any(is_withheld) {
            return self.abandon();
        }
        self.buffered.flush()?;
        for layer in &self.layers.frozen {
            layer.apply(&layer.buffered, |_| Ok(true))?;
        }
        let base = fingerprint(self.layers.base.as_ref().map(|base| &base.file));
        Seal::write(&self.kv, &base, &self.layers.tree_names())
    }
}
