// The page of one region: its conditions, the operations in progress, its figures and its actions.

import { html } from './vendor/preact-htm.js';
import { useLive } from './api.js';
import { Conditions } from './health.js';
import { RegionActions, regionPath } from './region-actions.js';
import { RegionState, behindOf, lagOf, missingOf, storedOf } from './region-figures.js';
import { conditionsAbout } from './region-state.js';
import { Command, Failure, Loading, Time } from './ui.js';
import { bytes, counted, duration, number, sh } from './words.js';

/**
 * @import { Live } from './api.js'
 * @import { Drain, Maintenance, RegionMember, StoreOperation } from './schemas.js'
 * @import { Status } from './status.js'
 * @typedef {[label: string, value: unknown]} Fact
 */

const POLL_INTERVAL_MS = 2000;

/**
 * @param {RegionMember} region
 * @returns {Fact[]}
 */
function bucketFacts({ object_storage: storage }) {
  if (!storage) return [];
  const describe = (/** @type {StoreOperation} */ { state, last_error: error, last_error_ms: at }) =>
    error ? html`${state} (last error <${Time} at=${at} />: ${error})` : state;
  return [
    ['Bucket reads', describe(storage.read)], ['Bucket writes', describe(storage.write)], ['Bucket deletes', describe(storage.delete)],
    ['Bucket conflict', storage.ownership_conflict],
  ];
}

/**
 * @param {RegionMember} region
 * @param {Status} [status]
 * @returns {Fact[]}
 */
function blobFacts(region, status) {
  const { moving, scrub } = region;
  return [
    ['Blobs', `${number(region.blobs_held)} (${bytes(region.bytes_held)})`],
    ['Missing blobs', missingOf(region, status)],
    ['Share of the registry', storedOf(region, status)],
    ['Behind', behindOf(region, status)],
    ['Sole replicas', number(region.sole_copies)],
    [region.object_storage ? 'Free space (local disk)' : 'Free space', region.disk_total ? `${bytes(region.disk_free)} of ${bytes(region.disk_total)}` : '–'],
    ...bucketFacts(region),
    [`Move to ${moving?.to_disk ? 'disk' : 'a bucket'}`,
      moving && `${counted(moving.blobs_left, 'blob')} (${bytes(moving.bytes_left)}) left${moving.obstacle ? `; blocked: ${moving.obstacle}` : ''}`],
    ['Last integrity check', scrub?.last_complete_ms ? html`<${Time} at=${scrub.last_complete_ms} />` : region.state === 'unreachable' ? 'unknown' : 'never'],
  ];
}

/** @param {{ region: RegionMember, status?: Status }} props */
function Facts({ region, status }) {
  const { role, becomes, place, nodes } = region;
  /** @type {Fact[]} */
  const facts = [
    ['Role', becomes ? `${role}, changing to ${becomes}` : role],
    ['Lag (entries)', lagOf(region, status)],
    ...role === 'witness' ? [] : blobFacts(region, status),
    ...nodes.flatMap(({ id, stalled_volumes: volumes = [] }) => volumes.map(({ kind, directory }) =>
      /** @type {Fact} */ ([`Stalled volume (${kind})`, `${directory ? `${directory} on ` : ''}node ${id}`]))),
    ['Version', region.version || 'unknown'],
    ['Location', place ? `${place.latitude},${place.longitude}` : 'not set'],
    ['Peer address', nodes.map(node => node.peer).join(', ')],
  ];
  return html`<dl class="facts">${facts.map(([label, value]) => value && html`<div><dt>${label}</dt><dd>${value}</dd></div>`)}</dl>`;
}

/** @param {{ region: RegionMember, drain: Drain }} props */
function DrainProgress({ region: { name, role, state }, drain }) {
  const { blobs_left: blobs, links_left: links, uploads_left: uploads, grace_left_seconds: grace } = drain;
  const remaining = [
    blobs > 0 && `${counted(blobs, 'blob')} (${bytes(drain.bytes_left)}) left to replicate to other regions.`,
    uploads && `${counted(uploads, 'upload')} in progress.`,
    links && `${counted(links, 'blob')} without an image left to hand over.`,
    (links == null || uploads == null) && 'The region cannot be checked for unfinished pushes, so it must stay drained for 24 hours.',
  ].filter(Boolean);
  const takesPushes = role !== 'witness' && state !== 'unreachable';
  return html`<section class="health ill"><h2>${remaining.length ? 'Drain in progress' : 'Drain complete'}</h2>
    <p>${remaining.join(' ') || `No blob or upload depends on ${name}. It stays drained until it is removed or resumed.`}
      ${takesPushes && (grace > 0 ? ` The grace period for pushes ends in ${duration(grace)}.` : ' The region refuses pushes.')}</p></section>`;
}

/** @param {{ region: RegionMember, maintenance?: Maintenance }} props */
function Operations({ region, maintenance }) {
  const { name, drain, removing, out_of_service: reason } = region;
  if (removing) return html`<section class="health ill"><h2>Removal in progress</h2><p>The removal cannot be canceled.</p></section>`;
  return html`${drain && html`<${DrainProgress} region=${region} drain=${drain} />`}
    ${maintenance && html`<section class="health ill"><h2>${name} is in maintenance</h2>
      <p>Started by ${maintenance.by}. It ends automatically in ${duration(maintenance.seconds_left)}.</p></section>`}
    ${reason && reason !== 'maintenance' && html`<section class="health ill"><h2>Drill in progress: ${reason}</h2>
      <p><a href="#/drills">View the drill</a></p></section>`}`;
}

/** @param {{ name: string, status?: Status, isAdmin: boolean, again: () => void }} props */
export function RegionPage({ name, status, isAdmin, again }) {
  /** @type {Live<RegionMember>} */
  const live = useLive(regionPath(name), POLL_INTERVAL_MS);
  // The last response no longer describes a region that has been removed.
  const region = live.problem?.status === 404 ? undefined : live.data;
  /** @type {Live<?Maintenance>} */
  const running = useLive(region?.out_of_service === 'maintenance' && '/maintenance', POLL_INTERVAL_MS);
  const maintenance = running.data?.region === name ? running.data : undefined;
  const back = html`<p><a href="#/regions">← All regions</a></p>`;
  if (!region) return html`${back}<h1>${name}</h1><${Failure} problem=${live.problem} />${!live.problem && html`<${Loading} of=${name} />`}`;
  const done = () => [live.again, running.again, again].forEach(reload => reload());
  return html`${back}<h1>${name} <small><${RegionState} region=${region} status=${status} /></small></h1>
    <${Failure} problem=${live.problem ?? running.problem} />
    <${Operations} region=${region} maintenance=${maintenance} />
    ${status && !status.isOutdated && html`<${Conditions} of=${conditionsAbout(name, status)} />`}
    <${Facts} region=${region} status=${status} />
    ${isAdmin && status && !region.removing && html`<h2>Actions</h2>
      <${RegionActions} region=${region} status=${status} maintenance=${maintenance} done=${done} />`}
    ${isAdmin && region.role !== 'witness' && html`<p><a href="#/risk/${name}">View the impact of losing ${name}</a></p>`}
    <${Command} text=${sh`roadstead region show ${name}`}>CLI equivalent:<//>`;
}
