// Shows which Kubernetes clusters report an image as in use.

import { html } from './vendor/preact-htm.js';
import { Table } from './ui.js';
import { counted, list } from './words.js';

/** @typedef {Record<string, string[]>} Users The names of the clusters, by `REPOSITORY:TAG` or `REPOSITORY@DIGEST`. */

/**
 * Returns the clusters that use any of the images as text, which is empty if there are none.
 * @param {Users} [users]
 */
export function clusterNames(users = {}) {
  const names = [...new Set(Object.values(users).flat())].sort();
  return names.length ? list(names) : '';
}

/** @param {{ region: string, found?: { count: number, images: Users } }} props */
export function InUseAtRisk({ region, found }) {
  if (!found) return null;
  /** @type {import('./ui.js').Column<[string, string[]]>[]} */
  const columns = [
    ['Image', ([image]) => html`<a class="response" href="#/image/${image}">${image}</a>`],
    ['Used in', ([, clusters]) => list(clusters)],
  ];
  return html`<h2>Images in use at risk in ${region}</h2>
    <p class="warning">Without ${region}, new Pods could not pull ${counted(found.count, 'image reference')}.</p>
    ${Table({ of: 'Images in use at risk', columns, rows: Object.entries(found.images), stacked: true })}`;
}
