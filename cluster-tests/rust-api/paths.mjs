// Finds every public path of a crate in its rustdoc JSON, including the paths that are hidden from the documentation.

import { readFileSync } from 'node:fs';

/**
 * A node of rustdoc's JSON. The `rustdoc-types` crate documents the format.
 * @typedef {any} Node
 */

/** @typedef {{ name: string, item: Node, hidden: boolean, visible: boolean }} Export */

const VALUE_KINDS = ['function', 'constant', 'static'];

/**
 * Returns the name and the content of a serialized Rust enum value.
 * @param {Node} node
 * @returns {[string, Node]}
 */
export const variant = node => (typeof node === 'string' ? [node, null] : Object.entries(node)[0]);

/** @param {Node} item */
export const isPublic = item => item.visibility === 'public';

/** @param {Node} item */
const isHidden = item => JSON.stringify(item.attrs).includes('doc(hidden)');

/** @param {Export} entry */
const binding = ({ name, item }) => `${name} ${VALUE_KINDS.includes(variant(item.inner)[0])}`;

/**
 * Returns the names that a source file imports privately at its top level. Rustdoc omits these imports, but they shadow
 * a public glob import, and rustc does not warn.
 * @param {string} file
 */
function privateImports(file) {
  const imports = readFileSync(file, 'utf8').match(/^(pub\(.*\) )?use [^;]*;/gm) ?? [];
  return imports.flatMap(text => text.match(/\w+(?=\s*[,;}]|::\{\s*self[,}])/g) ?? []);
}

/**
 * Returns the names that a module exports. An explicit name, even a private one, shadows a glob import.
 * @param {Node} crate
 * @param {Node} module
 * @param {Node[]} importers the modules whose globs led here, because globs may form a cycle
 * @returns {Export[]}
 */
export function exportsOf(crate, module, importers = []) {
  if (importers.includes(module)) return [];
  /** @type {Export[]} */
  const explicit = [];
  /** @type {Export[]} */
  const globbed = [];
  for (const id of module.inner.module.items) {
    const item = crate.index[id];
    const { use } = item.inner;
    const hidden = isHidden(item);
    const visible = isPublic(item);
    if (!use) {
      explicit.push({ name: item.name, item, hidden, visible });
    } else if (!crate.index[use.id] || (use.is_glob && !crate.index[use.id].inner.module)) {
      const name = use.is_glob ? '*' : use.name;
      explicit.push({ name, item: { id: item.id, attrs: [], inner: { use } }, hidden, visible });
    } else if (use.is_glob) {
      const shadowed = privateImports(item.span.filename);
      const entries = exportsOf(crate, crate.index[use.id], [...importers, module]).filter(({ name }) => !shadowed.includes(name));
      globbed.push(...entries.map(entry => ({ ...entry, hidden: hidden || entry.hidden, visible })));
    } else {
      explicit.push({ name: use.name, item: crate.index[use.id], hidden, visible });
    }
  }
  const bound = new Set(explicit.map(binding));
  return [...explicit, ...globbed.filter(entry => !bound.has(binding(entry)))].filter(entry => entry.visible);
}

/**
 * Returns the public paths of each item. The first path names the item in the listing: a path in `preferred` if there
 * is one, and otherwise the shortest documented path. A module's content is listed only under the module's first path.
 * @param {Node} crate
 * @param {Set<string>} preferred
 * @returns {Map<Node, string[]>}
 */
export function publicPaths(crate, preferred) {
  /** @type {Map<Node, string[]>} */
  const paths = new Map();
  const queue = [{ path: '', item: crate.index[crate.root], hidden: false, rank: '' }];
  for (let next; (next = queue.sort((a, b) => (a.rank < b.rank ? 1 : -1)).pop()); ) {
    const known = paths.get(next.item) ?? [];
    paths.set(next.item, [...new Set([...known, next.path])]);
    if (known.length > 0 || !next.item.inner.module) continue;
    for (const entry of exportsOf(crate, next.item)) {
      const path = next.path ? `${next.path}::${entry.name}` : entry.name;
      const hidden = next.hidden || entry.hidden;
      const rank = `${Number(!preferred.has(path))}${Number(hidden)}${path.split('::').length}${path}`;
      queue.push({ path, item: entry.item, hidden, rank });
    }
  }
  paths.delete(crate.index[crate.root]);
  return paths;
}
