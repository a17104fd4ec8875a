// Shows a paginated list one page at a time.

import { html, useState } from './vendor/preact-htm.js';
import { useLive } from './api.js';

/** @typedef {{previous?: () => void, next?: () => void}} Steps */

/**
 * Loads the current page of `path`, which must have a query string. Another path starts at its first page.
 * @template {{last: string | null}} T
 * @param {string} path
 * @param {number} [intervalMs] reloads the page at this interval
 * @returns {import('./api.js').Live<T> & Steps}
 */
export function usePage(path, intervalMs) {
  const [visited, setVisited] = useState({ path, cursors: /** @type {string[]} */ ([]) });
  if (visited.path !== path) setVisited({ path, cursors: [] });
  const cursors = visited.path === path ? visited.cursors : [];
  const cursor = cursors.at(-1);
  /** @type {import('./api.js').Live<T>} */
  const live = useLive(cursor ? `${path}&last=${encodeURIComponent(cursor)}` : path, intervalMs);
  const last = live.data?.last;
  return {
    ...live,
    previous: cursor ? () => setVisited({ path, cursors: cursors.slice(0, -1) }) : undefined,
    next: last ? () => setVisited({ path, cursors: [...cursors, last] }) : undefined,
  };
}

/** @param {{page: Steps, of: string}} props */
export const Pager = ({ page, of }) => (page.previous || page.next) && html`
  <div class="buttons left" role="group" aria-label="Pages of ${of}">
    <button type="button" disabled=${!page.previous} onClick=${page.previous}>Previous page</button>
    <button type="button" disabled=${!page.next} onClick=${page.next}>Next page</button></div>`;
