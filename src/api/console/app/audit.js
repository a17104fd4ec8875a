// The Audit page: the merged audit logs of all nodes.

import { html } from './vendor/preact-htm.js';
import { ChoiceField, SearchField, choice, param, setParams } from './address.js';
import { useLive } from './api.js';
import { Answer, Command, Table } from './ui.js';
import { counted, number, sh, shortened } from './words.js';

const RANGES = { '24h': 'Last 24 hours', '1h': 'Last hour', '168h': 'Last 7 days', '720h': 'Last 30 days' };
/** The number of rows that are shown at first, and that "Show more" adds. Rendering them takes most of the page's time. */
const STEP = 100;
/** The API returns at most this many pushes, and as many other events. */
const MAX_EVENTS = 10_000;

const brief = text => text && html`<span title=${text}>${shortened(text)}</span>`;

export default function AuditPage({ isAdmin }) {
  const since = choice('since', RANGES), search = param('search').toLowerCase();
  const shown = Math.max(STEP, parseInt(param('rows')) || 0);
  const live = useLive(`/audit?all_nodes=true&since_seconds=${parseInt(since) * 3600}`, 60000);
  const columns = [
    ['Time', event => html`<time datetime=${event.at}>${new Date(event.at).toLocaleString()}</time>`, 'narrow'],
    ['Region', event => event.region, 'narrow'],
    ['User', event => event.subject ? `${event.who} (${event.subject})` : event.who], ['Source', event => event.from ?? '–'], ['Action', event => event.action], ['Target', event => brief(event.target), 'wrap'],
    ['Outcome', event => event.outcome === 'done' ? 'done' : html`<strong>${event.outcome}</strong>`], ['Details', event => brief(event.detail), 'wrap'],
  ];
  return html`<h1>Audit log</h1>
    <form class="row" onSubmit=${event => event.preventDefault()}>
      <${ChoiceField} label="Time range" name="since" choices=${RANGES} pager="rows" />
      <${SearchField} label="Search" name="search" pager="rows" placeholder="User, action or target" /></form>
    <${Answer} of=${live} what="audit log">${({ region, events, regions = [region], gaps = [] }) => {
      const found = events.filter(event => !search || Object.values(event).join('\n').toLowerCase().includes(search)).reverse();
      return html`<p class="quiet">${counted(found.length, 'event')} in ${regions.join(', ')}, newest first.
        ${!isAdmin && ' Only events for your delegated prefixes are shown.'}
        ${found.length > shown && ` Showing the first ${number(shown)}.`}</p>
        ${gaps.map(gap => html`<p class="warning">${gap}</p>`)}
        ${events.length >= MAX_EVENTS && html`<p class="warning">Older events of this period may be missing, also from a search. A region
          ${' '}returns only its newest ${number(MAX_EVENTS)} pushes and ${number(MAX_EVENTS)} other events.</p>`}
        ${found.length ? html`<${Table} stacked of="Audit log" columns=${columns} rows=${found.slice(0, shown)} />` : html`<p>No events found.</p>`}
        ${found.length > shown && html`<div class="buttons left"><button type="button" onClick=${() => setParams({ rows: String(shown + STEP) })}>Show more</button></div>`}`;
    }}<//>
    <${Command} text=${sh`roadstead audit --since ${since}`}>CLI equivalent:<//>`;
}
