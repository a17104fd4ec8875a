// Shows the pulls and pushes that fail during an outage.

import { html } from './vendor/preact-htm.js';
import { param, setParams } from './address.js';
import { Pager } from './pager.js';
import { counted, list, number } from './words.js';

/** @import { Impact as Losses, PathState } from './schemas.js' */

const PAGE_SIZE = 100;

/** @type {Partial<Record<PathState, string>>} */
const PATHS = { none: 'cannot reach any region', unknown: 'has no verified path', shared: 'depends on a load balancer' };

/** @param {Record<string, string[]>} images The tags of each `REPOSITORY@DIGEST`. */
const imageList = images => html`<ul>${Object.keys(images).map(image => html`<li><a href="#/image/${image}">${image.slice(0, image.indexOf('@') + 20)}</a></li>`)}</ul>`;

/**
 * Lists `tags` one page at a time. The parameter `pager` of the address has the number of the page.
 * @param {{ tags: string[], of: string, pager: string }} props
 */
export function TagList({ tags, of, pager }) {
  const lastPage = Math.ceil(tags.length / PAGE_SIZE);
  const page = Math.max(1, Math.min(lastPage, parseInt(param(pager)) || 1));
  /** @param {number} to */
  const step = to => to < 1 || to > lastPage ? undefined : () => setParams({ [pager]: to > 1 ? String(to) : '' }, true);
  return html`<ul class="columns" aria-label=${of}>${tags.slice((page - 1) * PAGE_SIZE, page * PAGE_SIZE).map(tag => html`
      <li><a class="response" href="#/image/${tag}">${tag}</a></li>`)}</ul>
    ${lastPage > 1 && html`<p class="quiet">Page ${number(page)} of ${number(lastPage)}</p>`}
    ${Pager({ of, page: { previous: step(page - 1), next: step(page + 1) } })}`;
}

/** @param {{ when: string, of?: Partial<Losses>, pager?: string }} props `when` ends each sentence, as in "without r1". `pager` is as in `TagList`. */
export function Impact({ when, of = {}, pager = 'page' }) {
  const { unpullable_tags: tags = [], unpullable_in_use: inUse, blocked_pushes: prefixes = [], blocked_tag_reads: reads = [], consumers = {} } = of;
  return html`${prefixes.length > 0 && html`<p class="warning">Pushes to ${list(prefixes)} fail ${when}.</p>`}
    ${reads.length > 0 && html`<p class="warning">Pulls by tag from ${list(reads)} fail ${when}.</p>`}
    ${Object.entries(of.blocked_pulls ?? {}).map(([region, causes]) => html`<p class="warning">Pulls from region ${region} fail ${when} (${causes}).</p>`)}
    ${Object.entries(consumers).map(([name, path]) => html`<p class="warning">Kubernetes cluster ${name} ${PATHS[path]} ${when}.</p>`)}
    ${of.incomplete_images && html`<p class="warning">These images need blobs that no region has. Push the same content again, or run <code>roadstead image delete --incomplete</code>.</p>
      ${imageList(of.incomplete_images)}`}
    ${of.awaited && html`<p class="warning">These images are unavailable until ${list(of.awaited.regions)} has joined and checked its files. They may be intact there.</p>
      ${imageList(of.awaited.images)}`}
    ${inUse && html`<p class="warning">${counted(inUse.count, 'image reference')} in use cannot be pulled ${when}.</p>`}
    ${tags.length > 0 && html`<p class="warning">${of.truncated ? 'At least ' : ''}${counted(tags.length, 'tag')} cannot be pulled ${when}.
      ${when === 'now' && ' Restore a region that stores them, or push them again.'}</p>
      ${TagList({ tags, of: `Tags that cannot be pulled ${when}`, pager })}`}`;
}
