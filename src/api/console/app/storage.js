// The Storage page: garbage collection and integrity checks.

import { html } from './vendor/preact-htm.js';
import { Collection } from './gc.js';
import { Scrub } from './scrub.js';

/** @param {{ status?: import('./status.js').Status, again: () => void }} props */
export default function StoragePage({ status, again }) {
  return html`<h1>Storage</h1><${Collection} status=${status} again=${again} /><${Scrub} status=${status} />`;
}
