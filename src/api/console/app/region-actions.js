// The actions on a region's page: drain, maintenance, leadership, role, location and removal.

import { html } from './vendor/preact-htm.js';
import { call } from './api.js';
import { Action } from './dialog.js';
import { Tolerance } from './tolerance.js';
import { Warnings, withCode } from './ui.js';
import { list, sh } from './words.js';

/**
 * @import { Fields } from './dialog.js'
 * @import { Maintenance, RegionChanged, RegionMember, Removal } from './schemas.js'
 * @import { Status } from './status.js'
 * @typedef {{ region: RegionMember, status: Status, maintenance?: Maintenance, done: () => void }} Props
 */

const GRACE_MINUTES = 10;

/** @param {string} name */
export const regionPath = name => `/regions/${encodeURIComponent(name)}`;

/**
 * Returns the membership, on which the effect of a role change or a removal depends.
 * @param {Status} status
 */
const rolesOf = status => status.regions.map(({ name, role }) => [name, role]);

/**
 * The server's figures count every member, whether or not it responds.
 * @param {Status} status
 */
function outageNote(status) {
  const names = status.regions.filter(region => region.state === 'unreachable').map(region => region.name);
  return names.length > 0 && html`<p class="warning">Unreachable now: ${list(names)}. The failure tolerance applies only while all regions work.</p>`;
}

/**
 * Omits the counts, which change with every push.
 * @param {{ warnings: string[] }} change
 */
const warningsOf = ({ warnings }) => warnings.map(warning => warning.replaceAll(/\b[\d.,]+\b/g, ''));

/** @param {Omit<RegionChanged, 'region'>} change */
const effectOf = change => [change.voters, change.failure_tolerance, change.data_regions, warningsOf(change)];

/** @param {Props} props */
function Drain({ region: { name, role }, done }) {
  /** @type {(isDryRun?: true) => Promise<RegionChanged>} */
  const drain = isDryRun => call('POST', `${regionPath(name)}/drain`, { grace_seconds: 60 * GRACE_MINUTES, dry_run: isDryRun });
  const preview = () => ({ load: () => drain(true), effect: warningsOf, view: (/** @type {RegionChanged} */ { warnings }) => Warnings({ of: warnings }) });
  const run = () => drain().then(() => html`<p>The drain of ${name} has started. The region's page shows its progress.</p>`);
  return html`<${Action} label="Drain …" title="Drain ${name}" subject=${role} preview=${preview} run=${run} done=${done}
    command=${sh`roadstead region drain ${name} --grace ${GRACE_MINUTES}m`}>
    <p>${role === 'witness' ? 'A witness stores no replicas, so a drain only prepares its removal.'
      : `Replicas in this region stop counting toward replication targets and are recreated in other regions. After a grace period of
        ${GRACE_MINUTES} minutes, the region refuses pushes.`} Use Resume to undo the drain.</p><//>`;
}

/** @param {Props} props */
const Resume = ({ region: { name, role }, done }) => html`<${Action} label="Resume" title="Resume ${name}" subject=${role} done=${done}
  command=${sh`roadstead region resume ${name}`} run=${() => call('POST', `${regionPath(name)}/resume`).then(() => null)}>
  <p>Cancels the drain.${role !== 'witness' && ' The region accepts pushes, and its replicas count toward replication targets again.'}</p><//>`;

/** @param {Props} props */
function SetMaintenance({ region: { name }, status, maintenance, done }) {
  const outOfService = status.regions.filter(region => region.out_of_service && region.name !== name).map(region => region.name);
  const run = (/** @type {Fields} */ { hours }) => call('PUT', '/maintenance', { region: name, seconds: 3600 * Number(hours) }).then(() => null);
  const names = maintenance ? { label: 'Extend maintenance …', title: `Extend the maintenance of ${name}` }
    : { label: 'Maintenance …', submitLabel: 'Start maintenance', title: `Put ${name} into maintenance` };
  return html`<${Action} ...${names} subject=${outOfService}
    run=${run} done=${done} command=${(/** @type {Fields} */ { hours }) => sh`roadstead maintenance start ${name} --for ${hours || 4}h`}>
    <p>The region gives up leadership, and load balancers route clients to other regions. Only one region can be in maintenance at a time.</p>
    <label>Maximum duration (hours from now)<input name="hours" type="number" min="1" max="24" defaultValue="4" required /></label><//>`;
}

/** @param {{ maintenance: Maintenance, done: () => void }} props */
function EndMaintenance({ maintenance: { region, id, by }, done }) {
  const run = async () => {
    // Without the ID, the request would end a maintenance that has since started in another region.
    /** @type {?Maintenance} */
    const running = await call('DELETE', `/maintenance?id=${encodeURIComponent(id)}`);
    if (running?.region !== region) return null;
    throw { message: `${region} is still out of service (${running.what}, started by ${running.by}).`, next: 'Cancel to see the current state.' };
  };
  return html`<${Action} label="End maintenance" title="End the maintenance of ${region}" subject=${[id, by]} run=${run} done=${done}
    command="roadstead maintenance end"><p>The region passes its health checks again, so load balancers route clients to it.</p><//>`;
}

/** @param {Props} props */
function PreferLeader({ region: { name, role, state }, status, done }) {
  const preferred = status.preferred_leader;
  if (preferred === name) {
    return html`<${Action} label="Clear preferred leader" subject=${preferred} command="roadstead region prefer --none" done=${done}
      run=${() => call('DELETE', '/preferred-leader').then(() => null)}><p>Leadership no longer returns to ${name} after a failover.</p><//>`;
  }
  return role !== 'learner' && html`<${Action} label="Prefer as leader …" title="Make ${name} the preferred leader" subject=${preferred}
    command=${sh`roadstead region prefer ${name}`} done=${done} run=${() => call('PUT', '/preferred-leader', { region: name }).then(() => null)}>
    <p>Pushes are fastest near the leader.${preferred && ` This replaces the preference for ${preferred}.`}</p>
    ${state === 'unreachable' && html`<p class="warning">${name} is unreachable, so it can lead only after it returns.</p>`}<//>`;
}

/** @param {Props} props */
function ChangeRole({ region: { name, role: current, becomes }, status, done }) {
  const role = (becomes ?? current) === 'voter' ? 'learner' : 'voter';
  /** @type {(isDryRun?: true) => Promise<RegionChanged>} */
  const change = isDryRun => call('PUT', `${regionPath(name)}/role`, { role, dry_run: isDryRun });
  const view = (/** @type {RegionChanged} */ effect) => html`<${Tolerance} change=${effect} /><${Warnings} of=${effect.warnings} />`;
  const run = async () => html`<p>${name} is becoming a ${role}. The region's page shows when the change is complete.</p>
    <${Tolerance} change=${await change()} />`;
  return html`<${Action} label="Change to ${role} …" title="Change ${name} to a ${role}" subject=${rolesOf(status)} done=${done}
    preview=${() => ({ load: () => change(true), view, effect: effectOf })} run=${run}
    command=${sh`roadstead region ${role === 'voter' ? 'promote' : 'demote'} ${name}`}>
    <p>Voters and learners both store images. Only voters elect the leader.</p>${outageNote(status)}<//>`;
}

/** @param {Props} props */
const SetLocation = ({ region: { name, place: current }, done }) => html`<${Action} label="Set location …" title="Set the location of ${name}"
  subject=${current} done=${done} command=${(/** @type {Fields} */ { place }) => sh`roadstead region place ${name} ${place || 'LOCATION'}`}
  run=${(/** @type {Fields} */ { place }) => call('PUT', `${regionPath(name)}/place`, { place }).then(() => null)}>
  <label>City (frankfurt), cloud region (eu-central-1), or latitude and longitude (50.1,8.7)<input name="place" required /></label><//>`;

/** @param {Removal} plan */
function removalView(plan) {
  const { name, state, refused, drain, waits_for: blockers } = plan;
  if (refused) return html`<p class="problem"><strong>${name} cannot be removed:</strong> ${withCode(refused)}</p>`;
  return html`${!drain ? html`<p class="problem"><strong>Drain ${name} first.</strong> A region can be removed once its drain is complete.</p>`
    : blockers.length > 0 && html`<p class="warning"><strong>The removal has to wait:</strong> ${withCode(blockers.join('; '))}.</p>`}
    ${state === 'unreachable' && html`<p class="warning">${name} is unreachable, so its removal waits until it has been drained for 24 hours. To remove
      ${' '}it sooner, check what would be lost with <code>${sh`roadstead region remove ${name} --force --dry-run`}</code>.</p>`}
    <${Tolerance} change=${plan} /><${Warnings} of=${plan.warnings} />`;
}

/** @param {Props} props */
function Remove({ region: { name, drain }, status, done }) {
  // The other blockers can clear while the dialog is open, so the server decides on them.
  const ready = (/** @type {Fields} */ _, /** @type {Removal | undefined} */ plan) => Boolean(plan?.drain && !plan.refused);
  const run = async () => html`<p>The removal of ${name} has started, and cannot be canceled.</p>
    <${Tolerance} change=${await call('DELETE', regionPath(name))} /><p><a href="#/regions">View all regions</a></p>`;
  return html`<${Action} danger label="Remove …" title="Permanently remove ${name}" subject=${[Boolean(drain), rolesOf(status)]} done=${done}
    preview=${() => ({ load: () => call('GET', `${regionPath(name)}/removal`), view: removalView, effect: effectOf })} ready=${ready} run=${run}
    typed=${name} command=${sh`roadstead region remove ${name}`}>
    <p>The region leaves the cluster and its node shuts down. It can rejoin only as a new region.
      ${status.region === name && ' This region serves the console, so continue in the console of another region afterward.'}</p>${outageNote(status)}<//>`;
}

/** @param {Props} props */
export function RegionActions(props) {
  const { region, maintenance, done } = props;
  return html`<div class="buttons left">
    <${region.drain ? Resume : Drain} ...${props} />
    ${maintenance && html`<${EndMaintenance} maintenance=${maintenance} done=${done} />`}
    ${(maintenance || !region.out_of_service) && html`<${SetMaintenance} ...${props} />`}
    <${PreferLeader} ...${props} />
    ${region.role !== 'witness' && html`<${ChangeRole} ...${props} />`}
    <${SetLocation} ...${props} />
    <${Remove} ...${props} /></div>`;
}
