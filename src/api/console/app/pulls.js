// Shows the administrators of a repository who pulled its images.

import { html } from './vendor/preact-htm.js';
import { named, useLive } from './api.js';
import { covers } from './permissions.js';
import { Answer, Command, Failure, Table, Time } from './ui.js';
import { counted, number, sh, short, shortened } from './words.js';

/** @import { PullRow, Pulls, RefusedRow, WhoAmI } from './schemas.js' */

const MAX_ROWS = 100;

/** @type {import('./ui.js').Column<PullRow>[]} */
const COLUMNS = [
  ['Day', row => new Date(row.day_ms).toISOString().slice(0, 10)],
  ['Repository', row => row.repository],
  ['Manifest', row => html`<code>${short(row.digest)}</code>`],
  ['Account', row => row.account],
  ['Token subject', row => row.subject || '–', 'wrap'],
  ['Region', row => row.region],
  ['Pulls', row => number(row.count), 'number'],
  ['Checks', row => number(row.checks), 'number'],
  ['Last address', row => row.last_address ?? '–'],
];

/** @type {import('./ui.js').Column<RefusedRow>[]} */
const REFUSED_COLUMNS = [
  ['Last refused', row => Time({ at: row.last_at_ms })],
  ['Repository', row => row.repository],
  ['Account', row => row.account],
  ['Client', row => row.subject || '–'],
  ['Region', row => row.region],
  ['Requests', row => number(row.count + row.checks), 'number'],
  ['Reason', row => shortened(row.reason), 'wrap'],
];

/** @param {WhoAmI} me @param {string} repository */
const isAdmin = (me, repository) => me.administers.some(pattern => covers(pattern, repository));

/** @param {Pulls} found @param {boolean} isOpen */
const gapList = ({ gaps }, isOpen) => gaps.length > 0 && html`<details open=${isOpen}><summary>The pull records have ${counted(gaps.length, 'gap')}</summary>
  <ul>${gaps.map(gap => html`<li>${gap}</li>`)}</ul></details>`;

/**
 * Returns a view of each image's pull count, and a note on the missing records.
 * @param {string} repository
 * @param {WhoAmI} me
 */
export function usePullCounts(repository, me) {
  /** @type {import('./api.js').Live<Pulls>} */
  const live = useLive(isAdmin(me, repository) && `/pulls/${named(repository)}?totals=true`);
  /** @param {string} digest */
  const countOf = digest => live.data && html`<div class="quiet">
    ${counted(live.data.pulls.reduce((sum, row) => sum + (row.digest === digest ? row.count : 0), 0), 'pull')} in 30 days</div>`;
  return { countOf, note: live.data ? gapList(live.data, false) : Failure(live) };
}

/**
 * Lists the pulls of a digest from every repository that the user administers.
 * @param {{ repository: string, digest: string, me: WhoAmI }} props
 */
export function Pulls({ repository, digest, me }) {
  const name = `${repository}@${digest}`, mayRead = isAdmin(me, repository), seesAll = me.administers.includes('*');
  const live = useLive(mayRead && `/pulls/${named(name)}?all_repositories=true`);
  return mayRead && html`<section><h2>Pulls in the last 30 days</h2>
    <p class="quiet">${seesAll ? 'This includes the pulls of this digest from all repositories.'
      : 'This includes the pulls of this digest only from the repositories that you administer.'}</p>
    <${Answer} of=${live} what="pulls">${(/** @type {Pulls} */ found) => html`
      ${found.pulls.length ? Table({ of: 'Pulls', columns: COLUMNS, rows: found.pulls.slice(0, MAX_ROWS), stacked: true }) : html`<p>No pulls are recorded.</p>`}
      ${found.refused.length > 0 && html`<p>These clients were refused. One that uses a mirror may have pulled from the upstream instead.</p>
        ${Table({ of: 'Refused pulls', columns: REFUSED_COLUMNS, rows: found.refused.slice(0, MAX_ROWS), stacked: true })}`}
      ${Math.max(found.pulls.length, found.refused.length) > MAX_ROWS && html`<p>Only the newest ${MAX_ROWS} rows are shown. The CLI lists all of them.</p>`}
      ${gapList(found, true)}`}<//>
    <${Command} text=${sh`roadstead image pulls ${seesAll ? digest : name}`}>CLI equivalent${!seesAll && ' for this repository'}:<//></section>`;
}
