// Integrity checks (scrubs): their results in each region, and the action that starts one.

import { html } from './vendor/preact-htm.js';
import { call, useLive } from './api.js';
import { Action } from './dialog.js';
import { Passes } from './passes.js';
import { Answer, Bar, Command, Table, Time, Warnings } from './ui.js';
import { bytes, counted, duration, number, option, sh } from './words.js';

/**
 * @import { Live } from './api.js'
 * @import { Fields } from './dialog.js'
 * @import { RegionScrub, ScrubReport } from './schemas.js'
 * @import { Status } from './status.js'
 */

/** @param {RegionScrub} region */
function describeState({ name, error, running, next_in_seconds: nextIn }) {
  if (error) return `no response: ${error}`;
  if (running) return html`${Bar({ part: running.percent, of: 100, what: `Integrity check progress for ${name}` })} ${running.percent} %`;
  return nextIn === null ? 'idle' : `next run in ${duration(nextIn)}`;
}

/** @type {import('./ui.js').Column<RegionScrub>[]} */
const COLUMNS = [
  ['Region', row => row.name],
  ['Status', describeState, 'wrap'],
  ['Last completed', row => row.last ? Time({ at: row.last.ended_ms }) : row.error ? '–' : 'none yet'],
  ['Files read', row => row.last ? number(row.last.files) : '–', 'number'],
  ['Damage found', row => row.last ? number(row.last.corrupt + row.last.missing) : '–', 'number'],
  ['Awaiting repair', row => row.error ? '–' : number(row.waiting), 'number'],
  ['Lost', row => row.error ? '–' : number(row.lost), 'number'],
];

/** @param {RegionScrub} region */
function warningsOf({ name, last, waiting, lost, lost_blobs: listed, quarantine_files: quarantined, quarantine_bytes: size }) {
  const warnings = listed.map(blob => `No region has an intact replica of \`${blob.digest}\`. Affected images: ${
    blob.images.join(', ') || 'none'}${blob.more_images ? ', and more' : ''}. Push them again from their source.`);
  if (lost > listed.length) warnings.push(`${name} has lost ${counted(lost - listed.length, 'further blob')}.`);
  if (waiting) warnings.push(`${name} has yet to repair ${counted(waiting, 'replica')}. If the number does not fall, see the conditions in the overview.`);
  if (last?.unread) warnings.push(`${name} failed to read ${counted(last.unread, 'file')}. See its log for the cause, and check its disk.`);
  if (quarantined) warnings.push(`${name} has ${counted(quarantined, 'corrupt replica')} (${bytes(size)}) in quarantine.`);
  return warnings;
}

/** @type {(now: RegionScrub, start: RegionScrub) => import('./passes.js').Stage} */
function stageOf({ running, last, waiting, lost }, start) {
  if (!last || last.number < start.awaited) return { text: running && running.number >= start.awaited ? `running, ${running.percent} %` : 'started' };
  const found = `read ${counted(last.files, 'file')}, and found ${number(last.corrupt + last.missing)} corrupt or missing`;
  if (waiting) return { text: `${found}; repairing ${counted(waiting, 'replica')}` };
  const problems = [lost && `no region has an intact replica of ${counted(lost, 'blob')}`, last.unread && `failed to read ${counted(last.unread, 'file')}`]
    .filter(Boolean);
  return { text: [found, last.healed && `repaired ${number(last.healed)}`, ...problems].filter(Boolean).join('; '), isOver: true, isFailed: problems.length > 0 };
}

/** @param {Fields} fields */
async function check({ region }) {
  const query = region && `?region=${encodeURIComponent(region)}`;
  /** @type {ScrubReport} */
  const { regions } = await call('POST', `/scrub/run${query}`);
  return html`<${Passes} what="The integrity check" path="/scrub${query}" started=${regions} stageOf=${stageOf}
    next="The Storage page has the details and the next step." />`;
}

/**
 * Returns what the user should know before checking the `chosen` region, or all regions.
 * @param {Status} status
 * @param {string} [chosen]
 */
const cautionsOf = ({ regions, conditions }, chosen) => [
  ...regions.filter(region => region.in_bucket && (!chosen || region.name === chosen))
    .map(region => `${region.name} uses object storage. The check reads ${bytes(region.bytes_held)} from its bucket, which may incur charges.`),
  ...conditions.filter(({ code, severity }) => code === 'loop_panicked' && severity === 'failure')
    .map(({ message }) => `The check may not finish, because ${message}`),
];

/** @param {{ status?: Status }} props */
export function Scrub({ status }) {
  /** @type {Live<ScrubReport>} */
  const live = useLive('/scrub', 5000);
  /** @param {ScrubReport} report */
  const view = ({ regions }) => {
    const names = [...new Set(regions.map(region => region.name))];
    return html`${status && html`<div class="buttons left">
      <${Action} label="Run check now …" title="Run integrity check" subject=${names} run=${check} done=${live.again}
        command=${(/** @type {Fields} */ { region }) => sh`roadstead scrub run ${option('--region', region)}`}>${(/** @type {Fields} */ { region }) => html`
        <p>Reads every blob, and restarts any check in progress.</p>
        <label>Region<select name="region"><option value="">All regions</option>${names.map(name => html`<option>${name}</option>`)}</select></label>
        ${Warnings({ of: cautionsOf(status, region) })}`}<//></div>`}
      ${Table({ of: 'Integrity checks', columns: COLUMNS, rows: regions, stacked: true })}
      ${Warnings({ of: [...new Set(regions.flatMap(warningsOf))] })}`;
  };
  return html`<h2>Integrity check (scrub)</h2><p>Each region periodically verifies its blobs and repairs corrupt or missing replicas.</p>
    ${Answer({ of: live, what: 'integrity check status', children: view })}
    ${Command({ text: 'roadstead scrub report', children: 'CLI equivalent:' })}`;
}
