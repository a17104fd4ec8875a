// The overview: the cluster's health, the map, the same as a table, and the traffic between regions.

import { html, useEffect, useRef, useState } from './vendor/preact-htm.js';
import { AddRegion } from './add-region.js';
import { Health } from './health.js';
import { RegionMap } from './map.js';
import { Outlook } from './outlook.js';
import { RegionPage } from './region.js';
import { RegionState, behindOf, lagOf, missingOf, storedOf } from './region-figures.js';
import { relaysBetween } from './region-links.js';
import { isObserved } from './region-state.js';
import { Bar, Command, Loading, Table } from './ui.js';
import { bytes, number } from './words.js';

/// Bytes a second between each two regions, by what was counted between two answers.
function useRates(status) {
  const before = useRef();
  const [rates, setRates] = useState({});
  useEffect(() => {
    if (!status) return;
    const now = { at: Date.now(), sum: Object.fromEntries(status.traffic.map(it => [`${it.from} ${it.to}`, it.bytes])) };
    // The sums include only the nodes that respond, so a node that returns would look like a transfer.
    now.responding = status.regions.flatMap(region => region.nodes).filter(node => node.state !== 'unreachable').map(node => node.id).join();
    const was = before.current;
    before.current = now;
    if (was?.responding !== now.responding) return setRates({});
    const seconds = Math.max((now.at - was.at) / 1000, 0.1);
    const rate = ([pair, sum]) => [pair, Math.max(sum - (was.sum[pair] ?? 0), 0) / seconds];
    setRates(Object.fromEntries(Object.entries(now.sum).map(rate).filter(([, rate]) => rate > 0)));
  }, [status]);
  return rates;
}

/// Shows the blob bytes sent and saved for each pair of regions, busiest first.
function Traffic({ traffic }) {
  const pairs = traffic.filter(pair => pair.bytes || pair.saved_bytes).sort((a, b) => b.bytes - a.bytes);
  if (!pairs.length) return null;
  const name = pair => `${pair.from} to ${pair.to}`;
  const columns = [
    ['Direction', name],
    ['Sent', pair => `${pair.incomplete ? 'at least ' : ''}${bytes(pair.bytes)}`, 'number'],
    ['Saved by deltas', pair => bytes(pair.saved_bytes), 'number'],
  ];
  return html`<h2>Traffic between regions</h2>
    <p class="quiet">Blob bytes since each node started.</p>
    <${Table} of="Traffic between regions" columns=${columns} rows=${pairs} id=${name} />`;
}

function Regions({ status, events, isAdmin, again }) {
  const rates = useRates(status);
  const via = relays => relays.length ? ` via ${relays.join(', ')}` : '';
  const trips = region => Object.entries(region.round_trips_ms)
    .map(([name, ms]) => `${name} ${ms.toFixed(1)} ms${via(relaysBetween(status, region.name, name))}`);
  const moving = region => Object.entries(rates).filter(([pair]) => pair.startsWith(region.name + ' '))
    .map(([pair, rate]) => `${bytes(rate)}/s to ${pair.split(' ')[1]}`);
  const columns = [
    ['Region', region => html`<a href="#/regions/${region.name}">${region.name}</a>`],
    ['Status', region => html`<${RegionState} region=${region} status=${status} />
      ${region.catching_up?.total_bytes && html`<${Bar} part=${region.catching_up.done_bytes}
        of=${region.catching_up.total_bytes} what="Catch-up progress for ${region.name}" />`}`],
    ['Role', region => region.role],
    ['Lag (entries)', region => lagOf(region, status), 'number'],
    ['Round-trip time', region => trips(region).map(trip => html`<div>${trip}</div>`)],
    ['Outbound', region => !isObserved(region, status) ? '–' : moving(region).length ? moving(region).map(rate => html`<div>${rate}</div>`) : 'idle'],
    ['Free space', region => region.disk_total ? html`${bytes(region.disk_free)} <div>of ${bytes(region.disk_total)}</div>` : '–', 'number'],
    ['Blobs', region => html`${number(region.blobs_held)} <div>(${bytes(region.bytes_held)})</div>`, 'number'],
    ['Missing', region => missingOf(region, status), 'number'],
    ['Stored', region => storedOf(region, status), 'number'],
    ['Behind', region => behindOf(region, status), 'number'],
    ['Sole replicas', region => number(region.sole_copies), 'number'],
    ['Version', region => region.version],
  ];
  return html`<${Health} status=${status} isAdmin=${isAdmin} />
    <div class="overview"><${RegionMap} status=${status} rates=${rates} /><${Outlook} status=${status} isAdmin=${isAdmin} /></div>
    <div class="title"><h2>Regions</h2>${isAdmin && html`<${AddRegion} done=${again} />`}</div>
    <${Table} of="Regions" columns=${columns} rows=${status.regions} id=${region => region.name} />
    <${Command} text="roadstead status">CLI equivalent:<//>
    <h2>Live events</h2>
    ${events.length ? html`<ol class="events">${events.map(({ at, what }) => html`
      <li><time>${new Date(at).toLocaleTimeString()}</time> ${what}</li>`)}</ol>`
      : html`<p class="quiet">No events since this page was opened.</p>`}
    <${Traffic} traffic=${status.traffic} />`;
}

export default function RegionsPage({ rest, status, ...context }) {
  if (rest) return html`<${RegionPage} name=${rest} status=${status} ...${context} />`;
  return status ? html`<${Regions} status=${status} ...${context} />` : html`<${Loading} of="regions" />`;
}
