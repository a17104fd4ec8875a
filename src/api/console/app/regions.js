// How the cluster is: the map, the same as a table, one region, and what changes a region.

import { html, useEffect, useRef, useState } from './vendor/preact-htm.js';
import { call, useLive } from './api.js';
import { Action } from './dialog.js';
import { Health } from './health.js';
import { RegionMap } from './map.js';
import { Outlook } from './outlook.js';
import { relaysBetween } from './region-links.js';
import { describeRegion, hasCurrentCounts, isObserved, lackingBlobs, mayBeStale, storedPercent } from './region-state.js';
import { Icon } from './symbols.js';
import { Bar, Command, Failure, Loading, Table, Time, withCode } from './ui.js';
import { bytes, counted, duration, list, number, option, sh } from './words.js';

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

const lagOf = (region, status) => isObserved(region, status) && !mayBeStale(region.name, status) ? number(region.lag) : '–';
const missingOf = (region, status) => hasCurrentCounts(status) ? number(lackingBlobs(region)) : '–';
const storedOf = ({ share }, status) => share && hasCurrentCounts(status) ? storedPercent(share) : '–';
const behindOf = ({ share }, status) => share?.behind_seconds != null && hasCurrentCounts(status) ? duration(share.behind_seconds) : '–';

/** Shows the same symbol and phrases as the region's label in the picture. */
function RegionState({ region, status }) {
  const { level, problems, replication } = describeRegion(region, status);
  return html`<span class="region-state"><${Icon} level=${level} />
    <span>${[...problems, ...replication].map(text => html`<span>${text}</span> `)}</span></span>`;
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

function AddRegion({ done }) {
  const add = async ({ name, role }) => {
    const made = await call('POST', `/regions/${name}/join-token`, { role });
    // Without TLS, the registry keeps its default address on loopback.
    const servesClients = role !== 'witness', isLocal = servesClients && !made.registry_tls;
    const registry = servesClients && made.registry_tls
      ? ['--registry-listen', '0.0.0.0:5000', '--registry-cert', 'CERTIFICATE.pem', '--registry-key', 'KEY.pem'] : [];
    const listeners = [...registry, '--peer-listen', '0.0.0.0:5010', '--peer-advertise', 'HOST:5010'];
    const join = [...made.join.flatMap(address => option('--join', address)), ...option('--join-token', made.token)];
    const command = sh`roadstead serve --data-dir DIR --region ${name} --role ${role} --raft-profile ${made.raft_profile} ${listeners} ${join}`;
    return html`<p>Run this command on the new machine. Replace DIR with its data directory and HOST with an address that other
      regions can reach. The join token is shown only once, admits one node as ${name}, and expires in 24 hours.</p>
      <${Command} text=${command} />
      ${isLocal && html`<p>The command serves clients only on 127.0.0.1. To serve other machines, add <code>--registry-listen</code> and set up TLS.</p>`}
      <${Survives} change=${made} />
      <p>The region appears on this page when it joins.</p>`;
  };
  return html`<${Action} label="Add region …" title="Add region" run=${add} done=${done}
    command=${({ name, role }) => sh`roadstead region add ${name || 'NAME'} --role ${role ?? 'voter'}`}>
    <label>Name<input name="name" required pattern="[a-z0-9]([a-z0-9\\-]*[a-z0-9])?" maxlength="40" placeholder="eu-west" /></label>
    <label>Role<select name="role"><option value="voter">voter: stores images and votes</option>
      <option value="learner">learner: stores images</option><option value="witness">witness: votes only</option></select></label>
  <//>`;
}

/// What a change does to what the cluster survives.
const Survives = ({ change }) => html`<dl class="facts">
  ${[['Voters', 'voters'], ['Quorum', 'quorum'], ['Failure tolerance', 'failure_tolerance'],
    ['Data regions', 'data_regions']].map(([what, key]) => html`<div><dt>${what}</dt>
    <dd>${change[key].before} → ${change[key].after}</dd></div>`)}</dl>
  ${change.warnings.map(warning => html`<p class="warning">${withCode(warning)}</p>`)}`;

function bucketFacts(storage) {
  if (!storage) return [];
  const describe = ({ state, last_error: error, last_error_ms: at }) =>
    error ? html`${state} (last error <${Time} at=${at} />: ${error})` : state;
  const facts = ['read', 'write', 'delete'].map(operation => [`Bucket ${operation}s`, describe(storage[operation])]);
  return storage.ownership_conflict ? [...facts, ['Bucket conflict', storage.ownership_conflict]] : facts;
}

function Region({ name, status, isAdmin }) {
  const live = useLive(`/regions/${name}`, 2000);
  const region = live.data;
  if (!region) return html`<h1>${name}</h1><${Failure} problem=${live.problem} />
    ${!live.problem && html`<${Loading} of=${name} />`}`;
  const facts = [
    ['Role', region.becomes ? `${region.role}, changing to ${region.becomes}` : region.role],
    ['Lag (entries)', lagOf(region, status)],
    ['Blobs', `${number(region.blobs_held)} (${bytes(region.bytes_held)})`],
    ['Missing blobs', missingOf(region, status)],
    ['Share of the registry', storedOf(region, status)],
    ['Behind', behindOf(region, status)],
    ['Sole replicas', number(region.sole_copies)],
    ['Free space', region.disk_total ? `${bytes(region.disk_free)} of ${bytes(region.disk_total)}` : '–'],
    ...region.nodes.flatMap(node => (node.stalled_volumes ?? []).map(({ kind, directory }) =>
      [`Stalled volume (${kind})`, `${directory ? `${directory} on ` : ''}node ${node.id}`])),
    ...bucketFacts(region.object_storage),
    ['Last integrity check', region.scrub?.last_complete_ms ? html`<${Time} at=${region.scrub.last_complete_ms} />` : region.state === 'unreachable' ? 'unknown' : 'never'],
    ['Version', region.version],
    ['Peer address', region.nodes.map(node => node.peer).join(', ')],
  ];
  return html`<p><a href="#/regions">← All regions</a></p>
    <h1>${name} <small><${RegionState} region=${region} status=${status} /></small></h1>
    <${Failure} problem=${live.problem} />
    ${region.drain && html`<section class="health ill"><h2>Drain in progress</h2>
      <p>${counted(region.drain.blobs_left, 'blob')} (${bytes(region.drain.bytes_left)}) left to replicate to other regions.
        ${region.drain.grace_left_seconds > 0 && ` Pushes are accepted for another ${duration(region.drain.grace_left_seconds)}.`}</p></section>`}
    <dl class="facts">${facts.map(([what, fact]) => html`<div><dt>${what}</dt><dd>${fact}</dd></div>`)}</dl>
    ${isAdmin && html`<h2>Actions</h2><${Changes} region=${region} status=${status} done=${live.again} />`}
    ${isAdmin && region.role !== 'witness' && html`<p><a href="#/risk/${name}">View the impact of losing ${name}</a></p>`}
    <${Command} text=${sh`roadstead region show ${name}`}>CLI equivalent:<//>`;
}

function Changes({ region, status, done }) {
  const { name } = region, at = `/regions/${name}`;
  const isPreferred = status?.preferred_leader === name;
  const other = region.role === 'voter' ? 'learner' : 'voter';
  const [drained, setDrained] = useState();
  const warnings = region.drain && drained?.region === name ? drained.warnings : [];
  return html`${warnings.map(warning => html`<p class="warning" role="alert">${withCode(warning)}</p>`)}
  <div class="buttons left">
    ${region.drain
      ? html`<${Action} label="Resume" title="Resume ${name}" command=${sh`roadstead region resume ${name}`}
          run=${() => call('POST', `${at}/resume`).then(() => null)} done=${done}><p>Stops the drain. Replicas in this region count toward replication targets again.</p><//>`
      : html`<${Action} label="Drain …" title="Drain ${name}" command=${sh`roadstead region drain ${name} --grace 10m`} done=${done}
          run=${() => call('POST', `${at}/drain`, { grace_seconds: 600 }).then(setDrained).then(() => null)}>
          <p>Replicas in this region stop counting toward replication targets and are recreated in other regions.
            The region accepts pushes for another 10 minutes. Use Resume to undo the drain.</p><//>`}
    <${Action} label="Maintenance …" submitLabel="Start maintenance" title="Put ${name} into maintenance" done=${done}
      command=${({ hours }) => sh`roadstead maintenance start ${name} --for ${hours || 4}h`}
      run=${({ hours }) => call('PUT', '/maintenance', { region: name, seconds: hours * 3600 })
        .then(started => started?.effects?.length ? html`${started.effects.map(effect => html`<p class="warning">${withCode(effect)}</p>`)}` : null)}>
      <p>The region gives up leadership, and load balancers route clients to other regions.
        Only one region can be in maintenance at a time.</p>
      <label>Maximum duration (hours)<input name="hours" type="number" min="1" max="24" defaultValue="4" required /></label><//>
    ${region.role !== 'learner' && html`<${Action} label=${isPreferred ? 'Clear preferred leader' : 'Prefer as leader …'}
      title=${isPreferred ? 'Clear preferred leader' : `Make ${name} the preferred leader`} done=${done}
      command=${sh`roadstead region prefer ${isPreferred ? ['--none'] : name}`}
      run=${() => (isPreferred ? call('DELETE', '/preferred-leader') : call('PUT', '/preferred-leader', { region: name })).then(() => null)}>
      <p>Pushes are fastest near the leader.</p><//>`}
    ${region.role !== 'witness' && html`<${Action} label="Change to ${other} …" title="Change ${name} to a ${other}" done=${done}
      command=${sh`roadstead region ${other === 'voter' ? 'promote' : 'demote'} ${name}`}
      run=${async () => html`<${Survives} change=${await call('PUT', `${at}/role`, { role: other })} />`}>
      <p>Voters and learners both store images. Only voters elect the leader.</p><//>`}
    <${Action} label="Set location …" title="Set the location of ${name}" done=${done}
      command=${({ place }) => sh`roadstead region place ${name} ${place || 'PLACE'}`}
      run=${({ place }) => call('PUT', `${at}/place`, { place }).then(() => null)}>
      <label>City (frankfurt), cloud region (eu-central-1), or latitude and longitude (50.1,8.7)
        <input name="place" required /></label><//>
    <${Remove} name=${name} done=${() => (location.hash = '#/regions')} />
  </div>`;
}

function Remove({ name, done }) {
  const [plan, setPlan] = useState();
  const [problem, setProblem] = useState();
  const load = () => {
    setPlan();
    setProblem();
    call('GET', `/regions/${name}/removal`).then(setPlan, setProblem);
  };
  const why = plan?.refused ?? (plan?.waits_for.length ? `Removal is blocked: ${list(plan.waits_for)}. Drain the region first.` : null);
  return html`<${Action} danger label="Remove …" title="Permanently remove ${name}" typed=${name} done=${done} opened=${load}
    command=${sh`roadstead region remove ${name}`} run=${() => call('DELETE', `/regions/${name}`).then(() => null)}>
    <p>The region leaves the cluster and its node shuts down. It can rejoin only as a new region.</p>
    <${Failure} problem=${problem} />
    ${why && html`<p class="warning">${why}</p>`}
    ${plan && html`<${Survives} change=${plan} />`}<//>`;
}

export default function RegionsPage({ rest, status, ...context }) {
  if (rest) return html`<${Region} name=${rest} status=${status} ...${context} />`;
  return status ? html`<${Regions} status=${status} ...${context} />` : html`<${Loading} of="regions" />`;
}
