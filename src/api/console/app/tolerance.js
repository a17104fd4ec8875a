// Shows the effect of a membership change on the cluster's quorum and failure tolerance.

import { html } from './vendor/preact-htm.js';

/** @import { RegionChanged } from './schemas.js' */

const FIGURES = /** @type {const} */ ([
  ['Voters', 'voters'], ['Quorum', 'quorum'], ['Failure tolerance', 'failure_tolerance'], ['Data regions', 'data_regions'],
]);

/** @param {{ change: Omit<RegionChanged, 'region'> }} props */
export const Tolerance = ({ change }) => html`<dl class="facts tolerance">${FIGURES.map(([label, key]) => {
  const { before, after } = change[key];
  return html`<div><dt>${label}</dt><dd>${before} → ${after}</dd></div>`;
})}</dl>`;
