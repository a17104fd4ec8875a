// Maps the status's conditions to the levels that select a symbol, a word and a color.

/**
 * @import { Condition } from './schemas.js'
 * @import { Effect, Status } from './status.js'
 * @typedef {'critical' | 'degraded' | 'warning' | 'notice' | 'unknown' | 'syncing' | 'ok'} Level
 */

/**
 * Returns whether some or all pushes or pulls fail.
 * @param {Partial<Effect>} effect
 */
export const stopsRequests = ({ pushes = 'yes', pulls = 'yes' }) => pushes !== 'yes' || pulls !== 'yes';

/**
 * Returns `critical` for a condition that stops requests, even if it is deliberate like a freeze. Otherwise, the severity decides.
 * @param {Condition} condition
 * @returns {Level}
 */
export function conditionLevel(condition) {
  if (stopsRequests(condition)) return 'critical';
  return condition.severity === 'failure' ? 'degraded' : condition.severity;
}

/**
 * Returns the level of the whole cluster.
 * @param {Status} status
 * @returns {Level}
 */
export function clusterLevel(status) {
  if (status.isOutdated) return 'unknown';
  const levels = status.conditions.map(conditionLevel);
  if (!status.writable || stopsRequests(status) || levels.includes('critical')) return 'critical';
  if (!status.healthy) return 'degraded';
  return levels.includes('warning') ? 'warning' : 'ok';
}
