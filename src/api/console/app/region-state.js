// Describes a region: whether it serves requests, whether its metadata is up to date, and whether it has its blobs.
//
// "Up to date" and "complete" appear only if the status shows them. The blob counts of every region come from the metadata
// of the responding node, so they prove nothing while that node is stale, or about a volume that does not work.

import { isStale } from './attention.js';
import { conditionLevel, stopsRequests } from './levels.js';
import { counted, duration } from './words.js';

/**
 * @import { Level } from './levels.js'
 * @import { Availability, Condition, Region, RegionRisk, Share } from './schemas.js'
 * @import { Status } from './status.js'
 * @typedef {{ text: string, level: Level }} Fact
 * @typedef {{ level: Level, problems: string[], replication: string[] }} Description
 */

/** The names of the causes in `serving`. The list of conditions explains the other causes. */
const CAUSES = new Map([
  ['quorum', 'no quorum'], ['log_entry', 'log halted'], ['stalled_disk', 'volume failing'], ['full_disk', 'disk full'],
  ['bucket', 'bucket failing'], ['certificate', 'invalid certificate'], ['address', 'address unreachable'], ['ack', 'too few regions'],
  ['frozen', 'frozen'], ['draining', 'draining'],
]);
/** The conditions under which a region may have missed changes, even if they have no effect on requests. */
const STALE_CODES = ['stale', 'no_updates', 'no_quorum', 'log_halted'];
/** The conditions under which the recorded replicas of a region may not exist, or do not count. */
const UNVERIFIED_CODES = ['inventory_unfinished', 'active_node_unreachable', 'region_gone', 'bucket_failing', 'bucket_conflict'];
/** The conditions under which no region's count of missing blobs is final. */
const RECOUNT_CODES = ['policy_applying', 'states_differ'];
/** @type {Level[]} */
const WORST_FIRST = ['critical', 'degraded', 'warning', 'unknown', 'syncing', 'ok'];
/** @type {Fact} */
const COMPLETENESS_UNKNOWN = { text: 'completeness unknown', level: 'unknown' };

/** @type {(conditions: Condition[], codes: string[]) => boolean} */
const hasCode = (conditions, codes) => conditions.some(({ code }) => codes.includes(code));

/**
 * Returns the regions that a condition names. The status has them only in the subject, whose format a test in `console/mod.rs` checks.
 * @param {Condition} condition
 */
const regionsOf = ({ subject }) => subject.match(/^region (.*)/)?.[1].split(', ') ?? [];

/** @type {(name: string, status: Status) => Condition[]} */
export const conditionsAbout = (name, status) => status.conditions.filter(condition => regionsOf(condition).includes(name));

/** @type {(region: Region, status: Status) => boolean} */
const isRemote = ({ name }, { remote_regions: remote = {} }) => Object.hasOwn(remote, name);

/**
 * Returns whether the region responded to the current status request.
 * @type {(region: Region, status?: Status) => boolean}
 */
export const isObserved = (region, status) => !!status && !status.isOutdated && region.state !== 'unreachable';

/**
 * Returns whether the region may have missed changes.
 * @param {string} name
 * @param {Status} status
 */
export function mayBeStale(name, status) {
  // A witness has no entry in `serving`, so only the responding region can confirm its state.
  const reporter = status.serving?.[name] ? name : status.region ?? name;
  return isStale(status, reporter) || hasCode(conditionsAbout(name, status), STALE_CODES);
}

/**
 * Returns whether the blob counts come from current metadata.
 * @param {Status} [status]
 */
export function hasCurrentCounts(status) {
  if (!status || status.isOutdated) return false;
  const responder = status.regions.find(({ name }) => name === status.region);
  return responder ? !mayBeStale(responder.name, status) && !responder.catching_up : status.leader != null;
}

/**
 * Describes the requests that fail in a region that responds, and the cause.
 * @param {Region} region
 * @param {Status} status
 * @returns {Fact[]}
 */
function describeFailures({ name, role, nodes }, status) {
  const own = conditionsAbout(name, status).filter(stopsRequests), service = status.serving?.[name];
  const effects = service ? [service, ...own] : own;
  if (!effects.some(stopsRequests)) return [];
  const causes = [...new Set([...own.flatMap(({ cause }) => cause ?? []), ...service?.causes ?? []])];
  // `serving` has the worst node of a region. The status lowers a fault to a warning if only a standby has it.
  const isOnlyStandby = nodes.length > 1 && causes.length > 0 && causes.every(cause => ['stalled_disk', 'full_disk'].includes(cause))
    && own.length > 0 && own.every(({ severity }) => severity === 'warning');
  /** @type {(availability: Availability, kind: 'pushes' | 'pulls') => boolean} */
  const has = (availability, kind) => effects.some(effect => effect[kind] === availability);
  const failing = /** @type {const} */ (['pushes', 'pulls']).flatMap(kind => {
    if (has('no', kind) && !isOnlyStandby) return kind;
    return has('no', kind) || has('degraded', kind) ? `some ${kind}` : [];
  });
  const effect = role === 'witness' ? 'failing' : `${failing.join(' and ')} fail`;
  const cause = causes.map(it => CAUSES.get(it)).find(Boolean);
  return [{ text: cause ? `${effect}: ${isOnlyStandby ? 'standby ' : ''}${cause}` : effect, level: 'critical' }];
}

/**
 * Describes everything that keeps a responding region from normal service.
 * @param {Region} region
 * @param {Status} status
 * @returns {Fact[]}
 */
function describeProblems(region, status) {
  const facts = describeFailures(region, status);
  if (region.state !== 'up' && !facts.some(({ text }) => text.endsWith(region.state))) facts.push({ text: region.state, level: 'degraded' });
  if (region.out_of_service) facts.push({ text: facts.length ? region.out_of_service : `up, ${region.out_of_service}`, level: 'warning' });
  const { first_fill: fill } = region;
  if (fill) {
    const progress = fill.total_images ? `${fill.done_images} of ${counted(fill.total_images, 'image')}` : 'choosing the images';
    facts.push({ text: `filling: ${progress}`, level: 'syncing' });
  }
  if (facts.length) return facts;
  const levels = conditionsAbout(region.name, status).map(conditionLevel);
  if (levels.includes('degraded')) return [{ text: 'degraded', level: 'degraded' }];
  const warnings = levels.filter(level => level === 'warning').length;
  return warnings ? [{ text: `up, ${counted(warnings, 'warning')}`, level: 'warning' }] : [];
}

/**
 * Describes how current the metadata of a region is.
 * @param {Region} region
 * @param {Status} status
 * @param {boolean} hasBlobs Whether the region is known to have its blobs. If not, a plain "up to date" would mislead.
 * @returns {Fact}
 */
function describeMetadata({ name, lag, catching_up: progress }, status, hasBlobs) {
  if (progress) {
    const { done_bytes: done, total_bytes: total, eta_seconds: eta } = progress;
    const extent = total ? `catching up: ${Math.floor(100 * (done ?? 0) / total)}%` : lag ? `${counted(lag, 'entry', 'entries')} behind` : 'catching up';
    return { text: eta == null ? extent : `${extent}, ${duration(eta)} left`, level: 'syncing' };
  }
  if (mayBeStale(name, status)) return { text: 'may be stale', level: 'unknown' };
  // Without `catching_up`, the status considers a lag normal, because the nodes report at slightly different times.
  return { text: lag ? `${counted(lag, 'entry', 'entries')} behind` : `${hasBlobs ? '' : 'metadata '}up to date`, level: 'ok' };
}

/**
 * Formats the share of the registry that a region stores. It is rounded down, so that 100% means every blob.
 * @param {Share} share
 */
export const storedPercent = ({ ratio }) => `${Math.floor(100 * ratio)}%`;

/**
 * Describes a region that lacks no required blob. It can still store only some blobs, if `copies` or `regions` exempts it from others.
 * @param {Share} share
 */
function describeShare(share) {
  if (!share.total_blobs) return 'no blobs yet';
  return share.ratio === 1 ? 'complete' : `${storedPercent(share)} stored`;
}

/**
 * Returns the number of required blobs that a region lacks.
 * @param {Region} region
 */
export const lackingBlobs = ({ share, blobs_missing: missing }) => Math.max(share?.pending_blobs ?? 0, missing);

/**
 * Returns the phrases for the share and the lag of a region that lacks required blobs.
 * @param {Region} region
 * @param {Status} status
 */
function describeBacklog({ share, state }, status) {
  if (!share?.pending_blobs || !hasCurrentCounts(status)) return [];
  const stored = state === 'unreachable' ? [] : [`${storedPercent(share)} stored`];
  return share.behind_seconds == null ? stored : [...stored, `${duration(share.behind_seconds)} behind`];
}

/**
 * Describes whether a region has the blobs that it should store.
 * @param {Region} region
 * @param {Status} status
 * @returns {Fact}
 */
function describeBlobs(region, status) {
  const { share, scrub, object_storage: bucket } = region, { conditions } = status, missing = lackingBlobs(region);
  if (region.role === 'witness') return { text: 'stores no blobs', level: 'ok' };
  if (isRemote(region, status)) return { text: 'cache only', level: 'ok' };
  if (!hasCurrentCounts(status)) return COMPLETENESS_UNKNOWN;
  if (region.state === 'draining') return { text: counted(region.sole_copies, 'sole replica'), level: 'ok' };
  if (missing) {
    const isStalled = conditions.some(({ code, severity }) => code === 'under_replicated' && severity === 'failure');
    return { text: `lacks ${counted(missing, 'blob')}`, level: isStalled ? 'degraded' : 'syncing' };
  }
  const damaged = (scrub?.waiting ?? 0) + (scrub?.lost ?? 0);
  if (damaged) return { text: `${counted(damaged, 'blob')} damaged`, level: 'warning' };
  if (hasCode(conditions, ['blobs_lost'])) return { text: 'some blobs lost', level: 'degraded' };
  if (hasCode(conditions, ['blobs_unavailable', 'blobs_awaited'])) return { text: 'some blobs unavailable', level: 'degraded' };
  const isUnverified = region.state !== 'up' || region.nodes[0]?.stalled_volumes?.length || bucket && bucket.read.state !== 'ok'
    || hasCode(conditionsAbout(region.name, status), UNVERIFIED_CODES) || hasCode(conditions, RECOUNT_CODES);
  return isUnverified || !share ? COMPLETENESS_UNKNOWN : { text: describeShare(share), level: 'ok' };
}

/**
 * Returns the worst level of a region, the phrases for its problems, and those for the state of its metadata and blobs.
 * @param {Region} region
 * @param {Status} [status]
 * @returns {Description}
 */
export function describeRegion(region, status) {
  if (!status || status.isOutdated) return { level: 'unknown', problems: [], replication: ['unknown'] };
  if (region.state === 'unreachable') {
    // The metadata still shows the blobs that the region lacks, but not that it has the others.
    const isLacking = hasCurrentCounts(status) && lackingBlobs(region) > 0;
    const replication = isLacking ? [describeBlobs(region, status).text, ...describeBacklog(region, status)] : ['state unknown'];
    return { level: 'critical', problems: ['unreachable'], replication };
  }
  const problems = describeProblems(region, status), blobs = describeBlobs(region, status);
  const replication = [describeMetadata(region, status, blobs.level === 'ok'), blobs];
  const level = WORST_FIRST.find(it => [...problems, ...replication].some(fact => fact.level === it)) ?? 'unknown';
  return { level, problems: problems.map(({ text }) => text), replication: [...replication.map(({ text }) => text), ...describeBacklog(region, status)] };
}

/**
 * Describes the arbiter of two regions, and what the loss of a region would do to pushes.
 * @param {NonNullable<Status['arbiter']>} arbiter
 */
export function describeArbiter({ state, holder, other_region: other, blocked_pushes: blocked = [] }) {
  if (state === 'ready') {
    return blocked.length ? `The arbiter is ready, but pushes to ${blocked.join(', ')} would stop if a region failed. The policy on-unmet=accept allows them with one replica.`
      : 'The arbiter is ready. Pushes continue if either region fails.';
  }
  if (state === 'held') return `${holder} holds the arbiter, so ${other ?? 'the other region'} cannot take over.`;
  if (state === 'unused') return 'The arbiter is unused. It needs exactly two voters that have the setting.';
  return `The arbiter is ${state === 'pending' ? 'not ready yet' : state}${holder ? `, and ${holder} held it when it was last read` : ''}. Pushes can stop if a region fails.`;
}

/**
 * Returns why a cluster tolerates no failure, if no condition needs to say it.
 * @param {Status} status
 */
export function describeIntolerance({ regions, arbiter }) {
  const sole = regions.reduce((sum, region) => sum + region.sole_copies, 0);
  if (regions.filter(({ role }) => role !== 'witness').length < 2) return 'only one region stores images';
  if (sole) return `${counted(sole, 'blob')} ${sole === 1 ? 'has' : 'have'} only one replica`;
  return !arbiter && regions.filter(({ role }) => role !== 'learner').length < 3 ? 'it has fewer than three voters' : '';
}

/**
 * Returns the policy change that gives a repository a second replica. Returns `null` if its policy already requires one.
 * @param {{ copies: string, regions: string }} policy The effective values.
 */
export function secondReplica({ copies, regions }) {
  const changes = [];
  if (copies === '1') changes.push('copies=2');
  if (regions !== '*' && !regions.includes(',')) changes.push(`regions=${regions},OTHER_REGION`);
  return changes.length ? changes : null;
}

/**
 * Counts the tags that the loss of a region would make unavailable.
 * @param {RegionRisk} loss
 */
export function describeTagsAtRisk({ unknown, truncated, unpullable_tags: tags }) {
  return unknown ? 'impact unknown' : `${truncated ? 'more than ' : ''}${counted(tags.length, 'tag')} at risk`;
}
