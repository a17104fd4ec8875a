// Shows a paginated list one page at a time.

import { html } from './vendor/preact-htm.js';
import { readAddress, setParams } from './address.js';
import { useLive } from './api.js';

/** @typedef {{previous?: () => void, next?: () => void}} Steps */

/**
 * Loads the current page of `path`, which must have a query string.
 * @template {{last: string | null}} T
 * @param {string} path
 * @param {number} [intervalMs] reloads the page at this interval
 * @param {string} [name] the parameter of the address that lists the cursors of the pages up to the current one
 * @returns {import('./api.js').Live<T> & Steps}
 */
export function usePage(path, intervalMs, name = 'page') {
  const cursors = readAddress().params.getAll(name);
  const cursor = cursors.at(-1);
  /** @type {import('./api.js').Live<T>} */
  const live = useLive(cursor ? `${path}&last=${encodeURIComponent(cursor)}` : path, intervalMs);
  const last = live.data?.last;
  return {
    ...live,
    previous: cursor ? () => setParams({ [name]: cursors.slice(0, -1) }, true) : undefined,
    next: last ? () => setParams({ [name]: [...cursors, last] }, true) : undefined,
  };
}

/** @param {{page: Steps, of: string}} props */
export const Pager = ({ page, of }) => (page.previous || page.next) && html`
  <div class="buttons left" role="group" aria-label="Pages of ${of}">
    <button type="button" disabled=${!page.previous} onClick=${page.previous}>Previous page</button>
    <button type="button" disabled=${!page.next} onClick=${page.next}>Next page</button></div>`;
