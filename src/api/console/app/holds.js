// Shows, places and releases the legal hold of an image.

import { html } from './vendor/preact-htm.js';
import { call, named, useLive } from './api.js';
import { Action } from './dialog.js';
import { covers } from './permissions.js';
import { Failure } from './ui.js';
import { sh, short } from './words.js';

/** @import { Fields } from './dialog.js' */

const DAY_MS = 86_400_000;
const POLL_INTERVAL_MS = 10_000;

/** @param {number} ms */
const utcDate = ms => new Date(ms).toISOString().split('T')[0];

/**
 * Names the image by digest, because its tag can move.
 * @param {{ repository: string, digest: string, me: { administers: string[] }, done: () => void }} props
 */
export function Hold({ repository, digest, me, done }) {
  const mayPlace = me.administers.some(pattern => covers(pattern, repository));
  /** @type {import('./api.js').Live<import('./schemas.js').Holds>} */
  const live = useLive(mayPlace && '/holds', POLL_INTERVAL_MS);
  if (!live.data) return Failure(live);
  const hold = live.data.holds.find(hold => hold.repository === repository && hold.digest === digest && hold.until_ms > Date.now());
  const name = `${repository}@${digest}`, title = `${repository}@${short(digest)}`, lastDay = hold && utcDate(hold.until_ms - 1);
  const current = hold && html`<p>${hold.by} set the current hold, whose last day is <strong>${lastDay}</strong> (UTC).</p>`;
  /** @param {string} method @param {object} [body] */
  const change = async (method, body) => {
    await call(method, `/holds/${named(name)}`, body);
    live.again();
    done();
    return null;
  };
  return html`<${Action} label=${hold ? 'Change hold …' : 'Place hold …'} title="Legal hold on ${title}" subject=${hold}
      command=${(/** @type {Fields} */ { until }) => sh`roadstead hold set ${name} --until ${until || 'DATE'}`}
      run=${(/** @type {Fields} */ { until }) => change('PUT', { until_ms: Date.parse(until) + DAY_MS })}>
      <p>No user or retention rule can delete the image until the hold ends. Only a registry administrator can shorten or release a hold.</p>
      ${current}
      <label>Last day of the hold (UTC)<input name="until" type="date" required min=${utcDate(Date.now())} max="9999-12-31" defaultValue=${lastDay} /></label><//>
    ${hold && me.administers.includes('*') && html`<${Action} danger label="Release hold …" title="Release the legal hold on ${title}" typed="release" subject=${hold}
      command=${sh`roadstead hold end ${name}`} run=${() => change('DELETE')}>
      ${current}<p>Users and retention rules can then delete the image.</p><//>`}
    ${hold && html`<p class="quiet">Held through ${lastDay} (UTC) by ${hold.by}.</p>`}`;
}
