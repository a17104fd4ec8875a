// Describes whether pushes and pulls work, and finds the stale regions and the failing jobs, webhooks and transfers.

import { html } from './vendor/preact-htm.js';
import { useLive } from './api.js';
import { withCode } from './ui.js';
import { counted, list } from './words.js';

/**
 * @import { Live } from './api.js'
 * @typedef {{ name: string, state: string, last_error: { message: string } | null }} Job
 * @typedef {{ name: string, trouble: { answer: string, tries: number } | null }} Webhook
 * @typedef {{ is_running: boolean, every_seconds: number | null, error: string | null }} Report
 * @typedef {{ name: string, at_ms: number, report: Report, rule?: string | null, next_run_ms?: number | null,
 *   is_overdue?: boolean, has_failed?: boolean }} Transfer
 * @typedef {'yes' | 'degraded' | 'no'} Availability
 * @typedef {{ region?: string, leader: ?string, writable: boolean, pushes?: Availability, pulls?: Availability,
 *   serving?: Record<string, { pushes: Availability, causes: string[] }>, regions: { name: string, out_of_service?: string }[] }} Status
 */

const POLL_INTERVAL_MS = 5000;
const OVERDUE_AFTER_MS = 300_000;
/** The causes under which a region may have missed changes. */
const STALE_CAUSES = ['stale', 'quorum', 'log_entry', 'other_cluster'];

/**
 * Returns whether a region may have missed changes. Its lag cannot show this, because only the regions that respond are compared.
 * @param {Status} status
 * @param {string} name
 */
export const isStale = ({ serving, leader }, name) => serving?.[name]?.causes.some(cause => STALE_CAUSES.includes(cause)) ?? !leader;

/**
 * Describes whether pushes and pulls work, by the same rules as `roadstead status`.
 * @param {Status} status
 */
export function availability({ region = 'this region', writable, pushes = writable ? 'yes' : 'no', pulls = 'yes', serving = {}, regions }) {
  // A stale node cannot know whether the other regions accept pushes.
  const listsOthers = !writable && !Object.values(serving).some(({ causes }) => causes.includes('stale'));
  const accepting = regions.filter(it => listsOthers && serving[it.name]?.pushes === 'yes' && !it.out_of_service).map(it => it.name);
  const elsewhere = accepting.length ? `, but work in ${list(accepting)}` : '';
  return `${{ yes: 'Pushes work', degraded: 'Some pushes can fail', no: `Pushes fail in ${region}${elsewhere}` }[pushes]}. ${
    { yes: 'Pulls work', degraded: 'Some pulls fail', no: 'Pulls fail' }[pulls]}.`;
}

/**
 * Returns whether a scheduled transfer has missed a run.
 * @param {Transfer} transfer
 */
export function isOverdue({ is_overdue: reported, at_ms: at, report }) {
  // A node of an earlier release does not evaluate the schedule.
  return reported ?? (report.every_seconds != null && Date.now() - at > report.every_seconds * 1000 + OVERDUE_AFTER_MS);
}

/**
 * Returns the problems that the user may see, and whether any of their sources is still loading.
 * @param {{ unhealthy_jobs?: string[] }} status
 * @param {boolean} isAdmin
 */
export function useAttention(status, isAdmin) {
  const unhealthy = status.unhealthy_jobs ?? [];
  const jobs = /** @type {Live<{ jobs: Job[] }>} */ (useLive(isAdmin && unhealthy.length > 0 && '/jobs', POLL_INTERVAL_MS));
  const webhooks = /** @type {Live<{ webhooks: Webhook[] }>} */ (useLive(isAdmin && '/webhooks', POLL_INTERVAL_MS));
  const transfers = /** @type {Live<{ transfers: Transfer[] }>} */ (useLive('/transfers', POLL_INTERVAL_MS));
  /** @param {string} page @param {string} text */
  const link = (page, text) => isAdmin ? html`<a href="#/${page}">${text}</a>` : text;
  // A failing webhook also fails the webhooks job, and the webhook's own entry has more detail.
  const hasFailingWebhook = webhooks.data?.webhooks.some(webhook => webhook.trouble);
  const problems = unhealthy.filter(name => name !== 'webhooks' || !hasFailingWebhook).map(name => {
    const job = jobs.data?.jobs.find(job => job.name === name);
    return job?.state === 'failing' ? html`Job ${name} is failing: ${withCode(job.last_error?.message)}` : html`Job ${name} is ${job?.state === 'stalled' ? 'stalled' : 'unhealthy'}.`;
  });
  for (const { name, trouble } of webhooks.data?.webhooks ?? []) {
    if (trouble) problems.push(html`${link('webhooks', `Webhook ${name}`)} is failing after ${counted(trouble.tries, 'attempt')}: ${trouble.answer}`);
  }
  for (const transfer of transfers.data?.transfers ?? []) {
    const { error, every_seconds: interval } = transfer.report, name = link(transfer.rule ? 'replication' : 'upstreams', `Transfer ${transfer.name}`);
    const repeats = Boolean(interval || transfer.rule || transfer.next_run_ms);
    if (isOverdue(transfer)) problems.push(html`${name} is overdue.`);
    // The report of a failed one-time transfer stays listed, and its user has already seen the error.
    else if (repeats && (transfer.has_failed ?? error)) problems.push(html`${name} is failing: ${error ?? 'the last run did not copy every image'}`);
  }
  for (const [name, { problem }] of Object.entries({ webhooks, transfers })) {
    if (problem) problems.push(html`Failed to check ${name}: ${problem.message}`);
  }
  const isLoading = (isAdmin ? [webhooks, transfers] : [transfers]).some(live => !live.data && !live.problem);
  return { problems, isLoading };
}
