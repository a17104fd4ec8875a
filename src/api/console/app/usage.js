// Who takes how much, since when, and what is in the bin.

import { html, useEffect, useState } from './vendor/preact-htm.js';
import { param, setParams } from './address.js';
import { named, useLive } from './api.js';
import { RecycleBin, useRecycleBin } from './recycle-bin.js';
import { Answer, Bar, Command, Table, Time } from './ui.js';
import { bytes, number } from './words.js';

const WIDE = 640, HIGH = 160;
const QUOTA_WARNING_PERCENT = 85;

/// What there is now, by when it was pushed.
function Growth({ prefix }) {
  const live = useLive(`/usage/${named(prefix)}`);
  return html`<h2>${prefix === '*' ? 'Total' : prefix} usage over time</h2>
    <${Answer} of=${live} what="usage history">${({ points }) => {
      if (points[0]?.at_ms === points.at(-1)?.at_ms) return html`<p class="quiet">Not enough data yet.</p>`;
      const [first, last] = [points[0], points.at(-1)];
      const x = at => (at - first.at_ms) / (last.at_ms - first.at_ms || 1) * WIDE;
      const y = size => HIGH - size / (last.bytes || 1) * HIGH;
      const line = points.map(point => `${x(point.at_ms).toFixed(1)},${y(point.bytes).toFixed(1)}`).join(' ');
      return html`<figure><svg class="growth" viewBox="0 -4 ${WIDE} ${HIGH + 8}" role="img"
          aria-label="Usage grew from ${bytes(first.bytes)} to ${bytes(last.bytes)}">
          <polygon points="0,${HIGH} ${line} ${WIDE},${HIGH}" /><polyline points=${line} /></svg>
        <figcaption class="quiet">Currently stored data by push date, from ${bytes(first.bytes)} (<${Time} at=${first.at_ms} />)
          ${' '}to ${bytes(last.bytes)} (<${Time} at=${last.at_ms} />).</figcaption></figure>`;
    }}<//>`;
}

/** Marks the usage of a quota from the share at which the status warns, and says what a full quota refuses. */
function Quota({ used, limit, refused, children }) {
  const level = used >= limit ? 'critical' : used * 100 >= limit * QUOTA_WARNING_PERCENT ? 'warning' : 'ok';
  return html`<span class="quota level-${level}">${children}${level === 'critical' && html`, <strong>${refused} are refused</strong>`}</span>`;
}

function Prefixes() {
  const [isBrief, setBrief] = useState(true);
  const live = useLive(isBrief ? '/usage?brief=true' : '/usage', 10000);
  // During a rolling upgrade, the request can reach a node of 0.8.0, which rejects `brief`.
  useEffect(() => {
    if (live.problem?.status === 400) setBrief(false);
  }, [live.problem]);
  // The first row is the widest prefix: `*` for registry administrators.
  const shown = param('prefix') || live.data?.prefixes[0]?.prefix;
  const columns = [
    ['Prefix', row => html`<button type="button" class="link" aria-pressed=${row.prefix === shown}
      onClick=${() => setParams({ prefix: row.prefix }, true)}>${row.prefix}</button>`],
    ['Size', row => bytes(row.bytes), 'number'],
    ['Quota used', row => row.quota_bytes ? html`<${Quota} used=${row.bytes} limit=${row.quota_bytes} refused="new layers">
      <${Bar} part=${row.bytes} of=${row.quota_bytes} what="Quota used by ${row.prefix}" />
      ${' '}${Math.floor(row.bytes * 100 / row.quota_bytes)} % of ${bytes(row.quota_bytes)}<//>` : '–'],
    ['Tags', row => row.quota_tags ? html`<${Quota} used=${row.tags} limit=${row.quota_tags} refused="new tags">
      ${number(row.tags)} of ${number(row.quota_tags)}<//>` : number(row.tags), 'number'],
  ];
  return html`<${Answer} of=${live} what="usage">${told => html`
    ${told.is_counting && html`<p role="status">Content stored before the last upgrade is still being counted.</p>`}
    ${told.prefixes.length ? html`
      <${Table} stacked of="Usage" columns=${columns} rows=${told.prefixes.toSorted((one, other) => other.bytes - one.bytes)} id=${row => row.prefix} />
      ${told.last && html`<p class="quiet">Some prefixes are not shown. Use the command below to list them all.</p>`}
      <${Growth} prefix=${shown} />` : html`<p>No usage data for the prefixes that you administer.</p>`}`}<//>
    <${Command} text="roadstead usage">CLI equivalent:<//>`;
}

function Bin() {
  const page = useRecycleBin();
  return html`<${RecycleBin} page=${page} done=${page.again} />`;
}

export default () => html`<h1>Usage</h1><${Prefixes} /><${Bin} />`;
