// Shows the overview's banner: the verdict of the status, and its conditions.

import { html } from './vendor/preact-htm.js';
import { availability } from './attention.js';
import { clusterLevel, conditionLevel, stopsRequests } from './levels.js';
import { describeArbiter, describeIntolerance, describeRegion } from './region-state.js';
import { LevelTag } from './symbols.js';
import { withCode } from './ui.js';
import { bytes, counted, duration, list } from './words.js';

/**
 * @import { Level } from './levels.js'
 * @import { Condition } from './schemas.js'
 * @import { Status } from './status.js'
 */

/**
 * @param {Status} status
 * @param {Level} level
 */
function titleOf({ pulls, pushes, healthy, writable }, level) {
  if (level === 'unknown') return 'Cluster status unknown';
  if (pulls === 'no') return 'Pulls are failing';
  if (!healthy) return writable && pushes !== 'no' ? 'Cluster degraded' : 'This region is read-only';
  if (pushes === 'no') return 'Pushes are frozen';
  if (level === 'critical') return 'Cluster healthy, but some requests fail';
  return level === 'warning' ? 'Cluster healthy, with warnings' : 'Cluster healthy';
}

/**
 * Names the regions that make the banner critical, if all requests work in the responding region.
 * @param {Status} status
 */
function exceptions(status) {
  if (!status.writable || stopsRequests(status)) return '';
  const affected = status.regions.filter(region => region.role !== 'witness' && describeRegion(region, status).level === 'critical');
  return affected.length ? `Requests to ${list(affected.map(({ name }) => name))} can fail. ` : '';
}

/**
 * Lists conditions with their next steps, starting with those that stop requests. Alerts name the same page of the manual.
 * @param {{ of: Condition[] }} props
 */
export function Conditions({ of: conditions }) {
  const ordered = conditions.toSorted((a, b) => Number(stopsRequests(b)) - Number(stopsRequests(a)));
  return ordered.length > 0 && html`<ul class="conditions" aria-label="Conditions">${ordered.map(condition => html`
    <li><${LevelTag} level=${conditionLevel(condition)} /> <span>${withCode(condition.message)}
      ${condition.next_step && html`<span class="next-step"><strong>Next step:</strong> ${withCode(condition.next_step)}
        ${' '}<span class="quiet">See docs/reference/conditions.md#${condition.code}</span></span>`}</span></li>`)}</ul>`;
}

/** @param {{ status: Status, isAdmin?: boolean }} props */
function Details({ status, isAdmin }) {
  const { regions, leader, failure_tolerance: tolerance, tolerance_caveats: caveats = [], repair } = status;
  const { conditions } = status;
  const leadership = leader ? `leader: ${leader}` : conditions.some(({ code }) => code === 'leader_unknown') ? 'leader unknown' : 'no leader';
  const reason = describeIntolerance(status);
  const tolerates = tolerance ? `tolerates ${counted(tolerance, 'region failure')}${caveats.length ? `, but ${caveats.join(', and ')}` : ''}`
    : `cannot currently tolerate a region failure${reason && `, because ${reason}`}`;
  return html`<p><strong>${availability(status)}</strong> ${exceptions(status)}${counted(regions.length, 'region')}, ${leadership}. The cluster ${tolerates}.
    ${!tolerance && isAdmin && html`${' '}<a href="#/risk">View the images at risk</a>`}</p>
    ${status.arbiter && html`<p>${describeArbiter(status.arbiter)}</p>`}
    <${Conditions} of=${conditions} />
    ${repair && html`<p>Replicating: ${counted(repair.blobs_left, 'blob')}, ${bytes(repair.bytes_left)},
      ${' '}${repair.eta_seconds == null ? 'time remaining unknown' : `${duration(repair.eta_seconds)} left`}.</p>`}`;
}

/** @param {{ status: Status, isAdmin?: boolean }} props */
export function Health({ status, isAdmin }) {
  const level = clusterLevel(status);
  return html`<section class="health verdict level-${level}" aria-label="Health">
    <div class="headline"><h1>${titleOf(status, level)}</h1>${level !== 'ok' && html`<${LevelTag} level=${level} />`}</div>
    ${status.isOutdated ? html`<p>The console cannot check whether pushes and pulls work.</p>` : html`<${Details} status=${status} isAdmin=${isAdmin} />`}
  </section>`;
}
