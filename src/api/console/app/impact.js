// Shows the pulls and pushes that fail during an outage.

import { html } from './vendor/preact-htm.js';
import { counted, list } from './words.js';

/** @import { Impact as Losses, PathState } from './schemas.js' */

/** @type {Partial<Record<PathState, string>>} */
const PATHS = { none: 'cannot reach any region', unknown: 'has no verified path', shared: 'depends on a load balancer' };

/** @param {Record<string, string[]>} images The tags of each `REPOSITORY@DIGEST`. */
const imageList = images => html`<ul>${Object.keys(images).map(image => html`<li><a href="#/image/${image}">${image.slice(0, image.indexOf('@') + 20)}</a></li>`)}</ul>`;

/** @param {{ when: string, of?: Partial<Losses> }} props `when` ends each sentence, as in "without r1". */
export function Impact({ when, of = {} }) {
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
    ${tags.length > 0 && html`<p class="warning">${of.truncated ? 'At least ' : ''}${counted(tags.length, 'tag')} cannot be pulled ${when}:</p>
      <ul class="columns">${tags.map(tag => html`<li><a href="#/image/${tag}">${tag}</a></li>`)}</ul>`}`;
}
