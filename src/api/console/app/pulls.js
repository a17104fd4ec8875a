// Shows the administrators of a repository who pulled its images.

import { html } from './vendor/preact-htm.js';
import { named, useLive } from './api.js';
import { covers } from './permissions.js';
import { Answer, Command, Failure, Table } from './ui.js';
import { counted, number, sh, short } from './words.js';

/** @import { PullRow, Pulls, WhoAmI } from './schemas.js' */

const MAX_ROWS = 100;

/** @type {import('./ui.js').Column<PullRow>[]} */
const COLUMNS = [
  ['Day', row => new Date(row.day_ms).toISOString().slice(0, 10)],
  ['Manifest', row => html`<code>${short(row.digest)}</code>`],
  ['Account', row => row.account],
  ['Token subject', row => row.subject || '–', 'wrap'],
  ['Region', row => row.region],
  ['Pulls', row => number(row.count), 'number'],
  ['Checks', row => number(row.checks), 'number'],
  ['Last address', row => row.last_address ?? '–'],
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

/** @param {{ repository: string, digest: string, me: WhoAmI }} props */
export function Pulls({ repository, digest, me }) {
  const name = `${repository}@${digest}`, mayRead = isAdmin(me, repository);
  const live = useLive(mayRead && `/pulls/${named(name)}`);
  return mayRead && html`<section><h2>Pulls in the last 30 days</h2><${Answer} of=${live} what="pulls">${(/** @type {Pulls} */ found) => html`
    ${found.pulls.length ? Table({ of: 'Pulls', columns: COLUMNS, rows: found.pulls.slice(0, MAX_ROWS), stacked: true }) : html`<p>No pulls are recorded.</p>`}
    ${found.refused.length > 0 && html`<${Command} text=${sh`roadstead image pulls ${name}`}>Some clients were refused, and may have used an upstream. List them:<//>`}
    ${found.pulls.length > MAX_ROWS && html`<${Command} text=${sh`roadstead image pulls ${name}`}>These are the newest ${MAX_ROWS} rows. List all:<//>`}
    ${gapList(found, true)}`}<//></section>`;
}
