// Describes whether pushes and pulls work, and finds the stale regions.

import { list } from './words.js';

/** @import { Status } from './status.js' */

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
export function availability({ region = 'this region', writable, pushes, pulls, serving = {}, regions, conditions = [] }) {
  // A stale node cannot know whether the other regions accept pushes.
  const listsOthers = (!writable || pushes === 'no') && !Object.values(serving).some(({ causes }) => causes.includes('stale'));
  const accepting = regions.filter(it => listsOthers && serving[it.name]?.pushes === 'yes' && !it.out_of_service).map(it => it.name);
  const elsewhere = accepting.length ? `, but work in ${list(accepting)}` : '';
  // A freeze or a quota of one prefix does not change `pushes`.
  const refusing = conditions.filter(({ code, cause }) => code === 'frozen' || cause === 'quota');
  const exceptions = refusing.length ? `, except to ${list([...new Set(refusing.map(({ subject }) => subject.replace('prefix PREFIX', 'frozen prefixes')))])}` : '';
  const isFrozen = writable && conditions.some(condition => condition.code === 'frozen' && condition.pushes === 'no');
  // A region that does not respond may still accept pushes.
  const failsEverywhere = listsOthers && Object.keys(serving).length > 1 && regions.every(({ state }) => state !== 'unreachable')
    && Object.values(serving).every(service => service.pushes === 'no');
  const failure = isFrozen ? 'Pushes are frozen in all regions' : `Pushes fail in ${failsEverywhere ? 'all regions' : region}${writable ? ' on purpose' : ''}${elsewhere}`;
  return `${{ yes: `Pushes work${exceptions}`, degraded: 'Some pushes can fail', no: failure }[pushes]}. ${
    { yes: 'Pulls work', degraded: 'Some pulls fail', no: 'Pulls fail' }[pulls]}.`;
}
