// Formats the figures of a region that the overview's table and the region's page share. A dash stands for a figure without evidence.

import { html } from './vendor/preact-htm.js';
import { describeRegion, hasCurrentCounts, isObserved, lackingBlobs, mayBeStale, storedPercent } from './region-state.js';
import { Icon } from './symbols.js';
import { duration, number } from './words.js';

/**
 * @import { Region } from './schemas.js'
 * @import { Status } from './status.js'
 * @typedef {(region: Region, status?: Status) => string} Figure
 */

/** @type {Figure} */
export const lagOf = (region, status) => status && isObserved(region, status) && !mayBeStale(region.name, status) ? number(region.lag) : '–';

/** @type {Figure} */
export const missingOf = (region, status) => hasCurrentCounts(status) ? number(lackingBlobs(region)) : '–';

/** @type {Figure} */
export const storedOf = ({ share }, status) => share && hasCurrentCounts(status) ? storedPercent(share) : '–';

/** @type {Figure} */
export const behindOf = ({ share }, status) => share?.behind_seconds != null && hasCurrentCounts(status) ? duration(share.behind_seconds) : '–';

/**
 * Shows the same symbol and phrases as the region's label in the picture.
 * @param {{ region: Region, status?: Status }} props
 */
export function RegionState({ region, status }) {
  const { level, problems, replication } = describeRegion(region, status);
  return html`<span class="region-state"><${Icon} level=${level} />
    <span>${[...problems, ...replication].map(text => html`<span>${text}</span> `)}</span></span>`;
}
