// Tests the API check on variations of a small crate, with the installed rustdoc.

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { fileURLToPath } from 'node:url';
import { compare, itemPaths } from './compare.mjs';
import { list } from './listing.mjs';

const SOURCE = `
pub mod store {
    mod inner {
        pub struct Blob { pub size: u64 }
        pub struct Handle { id: u8 }
        pub struct Guard;
        impl Guard { pub fn release(self) {} }
        pub struct Internal;
        impl From<Internal> for Blob { fn from(_: Internal) -> Self { todo!() } }
        impl Handle { pub fn lock(&self) -> Locked { Guard } }
        type Locked = Guard;
    }
    pub use inner::{Blob, Handle};
    #[derive(Clone)]
    pub enum Kind { Layer(Tag), Config }
    pub type Tag = [u8; 2];
    pub const LIMIT: usize = 1;
    pub fn open<R: std::io::Read>(reader: R, size: u64) -> Option<Blob> { None }
    pub trait Backend { fn flush(&self) {} }
}
mod compat {
    pub mod blobs { pub use crate::store::{Blob as Stored, *}; }
}
#[doc(hidden)]
pub use compat::*;
`;

const directory = mkdtempSync(join(tmpdir(), 'rust-api-'));
after(() => rmSync(directory, { recursive: true }));

/** @param {string} source @param {Set<string>} [preferred] */
function listing(source, preferred) {
  const rustdoc = fileURLToPath(new URL('rustdoc', import.meta.url));
  const file = join(directory, 'lib.rs');
  writeFileSync(file, source);
  const json = execFileSync(rustdoc, ['--edition=2024', '--cap-lints=allow', '-o', '-', file], { encoding: 'utf8' });
  return list(JSON.parse(json), preferred);
}

const baseline = listing(SOURCE);
const UNCHANGED = { removed: [], added: [], stale: [], unexplained: [] };

/** Returns the differences after replacing each key of `edits` by its value. @param {Record<string, string>} edits */
function check(edits, permitted = '') {
  let source = SOURCE;
  for (const [from, to] of Object.entries(edits)) {
    assert.ok(source.includes(from), from);
    source = source.replaceAll(from, to);
  }
  return compare(baseline, listing(source, itemPaths(baseline)), permitted);
}

test('changes that callers cannot observe pass', () => {
  const edits = {
    inner: 'moved',
    'size: u64)': 'length: u64)',
    '<R: std::io::Read>(reader: R,': '<Source>(source: Source,',
    'Option<Blob> {': 'Option<Blob> where Source: std::io::Read {',
    'id: u8': 'id: u16, more: u8',
    Internal: 'Renamed',
    Locked: 'Held',
    'pub fn lock': 'pub(crate) fn id(&self) {} pub fn lock',
    'pub const': 'pub(crate) struct New; pub const',
    'pub mod store': '#[doc(hidden)] pub mod store',
    '#[doc(hidden)]\npub use': 'pub use',
    'Stored, *': 'Stored, Backend, Blob, Tag, Handle, Kind, LIMIT, open',
  };
  assert.deepEqual(check(edits), UNCHANGED);
});

test('additions fail', () => {
  const edits = {
    'pub const': 'pub struct New { pub id: u8 } pub const',
    'pub size: u64': 'pub size: u64, pub hot: bool',
    'Config }': 'Config, Index }',
    'derive(Clone)': 'derive(Clone, Debug)',
    'pub fn lock': '#[doc(hidden)] pub fn id(&self) {} pub fn lock',
    'Blob as Stored': 'Blob as Stored, Blob as Kept',
  };
  const added = [
    'store::Blob also blobs::Kept',
    'store::Blob field hot: bool',
    'store::Handle fn id(&self)',
    'store::Kind impl std::fmt::Debug',
    'store::Kind variant Index',
    'store::New struct',
  ];
  assert.deepEqual(check(edits), { ...UNCHANGED, added });
});

test('removals and changes fail', () => {
  const edits = {
    'Blob as Stored, *}; ': '*}; const LIMIT: u8 = 0; ',
    'pub size: u64': 'pub size: u64, private: u8',
    '[u8; 2]': '[u8; 3]',
    'id: u8': 'id: std::cell::Cell<u8>',
    'flush(&self) {}': 'flush(&self);',
    'size: u64)': 'size: u32)',
    'release(self)': 'release(&self)',
  };
  assert.deepEqual(check(edits).removed, [
    'store::Backend fn flush(&self) (provided)',
    'store::Blob struct',
    'store::Blob also blobs::Stored',
    'store::Handle impl Sync',
    'store::LIMIT also blobs::LIMIT',
    'store::Tag type = [u8; 2]',
    'store::open fn<T0>(T0, u64) -> Option<store::Blob> where T0: std::io::Read',
    '{private}::Guard fn release(self)',
  ]);
});

test('a private import that shadows an old path fails', () => {
  const { removed } = check({ 'mod compat': 'use std::{fs, io as blobs};\nmod compat' });
  assert.ok(removed.includes('blobs mod'));
});

test('a permitted addition needs a reason and must exist', () => {
  const entry = 'store::Kind variant Index';
  const current = baseline.replace('  variant Config\n', '  variant Config\n  variant Index\n');
  assert.deepEqual(compare(baseline, current, `# Header.\n\n# Reason.\n${entry}\n`), UNCHANGED);
  assert.deepEqual(compare(baseline, current, `# Header.\n\n${entry}\n`), { ...UNCHANGED, unexplained: [entry] });
  assert.deepEqual(compare(baseline, baseline, `# Reason.\n${entry}\n`), { ...UNCHANGED, stale: [entry] });
  assert.deepEqual(compare(current, current, `# Reason.\n${entry}\n`), { ...UNCHANGED, stale: [entry] });
});
