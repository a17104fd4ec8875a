// Shows the server's comparison of two images, for each platform.

import { html, useEffect, useRef } from './vendor/preact-htm.js';
import { setParams } from './address.js';
import { named, useLive } from './api.js';
import { Answer, Table } from './ui.js';
import { bytes, short } from './words.js';

/**
 * @import { ComparedLayer, ComparedSetting, ImageComparison, PlatformComparison } from './schemas.js'
 * @import { Column } from './ui.js'
 */

/** @param {string | null} value */
const settingValue = value => value === null ? html`<span class="quiet">not set</span>` : html`<code class="step">${value || '""'}</code>`;

/** @type {Column<ComparedSetting>[]} */
const SETTING_COLUMNS = [['Field', row => row.name, 'wrap'], ['Previous', row => settingValue(row.previous)], ['Current', row => settingValue(row.current)]];

/** @type {Column<ComparedLayer>[]} */
const LAYER_COLUMNS = [
  ['Layer', row => html`<a href="#/images?search=${row.digest}"><code>${short(row.digest)}</code></a>`],
  ['Change', row => row.in_previous && row.in_current ? 'none' : row.in_current ? 'added' : 'removed'],
  ['Size', row => bytes(row.bytes), 'number'],
];

/** @param {PlatformComparison} compared */
function differences({ platform, previous, current, layers, settings, error }) {
  if (previous === current) return html`<p class="quiet">Unchanged.</p>`;
  const suffix = platform ? ` for ${platform}` : '';
  /** @param {'in_previous' | 'in_current'} side */
  const size = side => bytes(layers.reduce((sum, layer) => sum + (layer[side] ? layer.bytes : 0), 0));
  const failure = error && html`<p class="warning response">The comparison is incomplete: ${error}</p>`;
  if (!previous) return html`<p>Only in the current image${!error && ` (${size('in_current')})`}.</p>${failure}`;
  if (!current) return html`<p>Only in the previous image${!error && ` (${size('in_previous')})`}.</p>${failure}`;
  return html`${failure}
    ${layers.length > 0 && html`<p>Previous size: ${size('in_previous')}. Current size: ${size('in_current')}.</p>
      ${Table({ of: `Layer comparison${suffix}`, columns: LAYER_COLUMNS, rows: layers })}`}
    ${settings.length ? Table({ of: `Configuration changes${suffix}`, columns: SETTING_COLUMNS, rows: settings, stacked: true })
      : !error && html`<p class="quiet">No configuration changes.</p>`}`;
}

/**
 * Takes the focus, because it may be far below the button that opened it.
 * @param {{ repository: string, previous: string, current: string }} props
 */
export function Comparison({ repository, previous, current }) {
  const live = useLive(`/comparison/${named(`${repository}@${current}`)}?previous=${encodeURIComponent(previous)}`);
  const section = useRef(/** @type {HTMLElement | null} */ (null));
  const isLoaded = Boolean(live.data || live.problem);
  useEffect(() => section.current?.focus(), [previous, isLoaded]);
  return html`<section ref=${section} class="outcome" tabindex="-1" aria-labelledby="comparison">
    <div class="title"><h2 id="comparison">Comparison</h2>
      <button type="button" onClick=${() => setParams({ compare: '' }, true)}>Close comparison</button></div>
    <p>Previous image: <code>${short(previous)}</code>. Current image: <code>${short(current)}</code>.</p>
    <${Answer} of=${live} what="comparison">${(/** @type {ImageComparison} */ { platforms }) => platforms.map(compared => html`
      ${(compared.platform || platforms.length > 1) && html`<h3>${compared.platform ?? 'Unknown platform'}</h3>`}${differences(compared)}`)}<//></section>`;
}
