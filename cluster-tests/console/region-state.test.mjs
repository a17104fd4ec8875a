// Checks that the overview calls a region up to date or complete only if the status shows it. Needs no browser.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { availability } from '../../src/api/console/app/attention.js';
import { describeArbiter, describeIntolerance, describeRegion, describeTagsAtRisk, secondReplica } from '../../src/api/console/app/region-state.js';
import { addCondition, healthyStatus, shareOf } from './statuses.mjs';

const set = fields => (_, region) => Object.assign(region, fields);
const about = (code, options) => status => addCondition(status, code, { region: 'b', ...options });
const cluster = (code, options) => status => addCondition(status, code, options);
const STALL = { pushes: 'no', cause: 'stalled_disk' }, STALLED_NODE = { stalled_volumes: [{ kind: 'blobs' }] };
const witness = (status, region) => {
  Object.assign(region, { role: 'witness', blobs_held: 0 });
  delete status.serving.b;
};

/** Each case has the expected description of region `b`, and the changes to a healthy status from region `a`. */
const CASES = {
  'a healthy region': ['ok: up to date, complete'],
  'a learner': ['ok: up to date, complete', set({ role: 'learner' })],
  'a witness': ['ok: up to date, stores no blobs', witness],
  'a remote learner': ['ok: up to date, cache only', set({ role: 'learner', blobs_held: 0 }), status => (status.remote_regions.b = 0)],
  'a region that policies exempt from some blobs': ['ok: up to date, 40% stored', set({ share: shareOf(4) })],
  'a region that policies exempt from all blobs': ['ok: up to date, 0% stored', set({ share: shareOf(0) })],
  'a region that lacks one tiny blob': ['ok: up to date, 99% stored', set({ share: { ...shareOf(9), ratio: 0.9999 } })],
  'an empty registry': ['ok: up to date, no blobs yet', set({ share: { ...shareOf(10), stored_blobs: 0, total_blobs: 0 } })],
  'a status without shares': ['unknown: metadata up to date, completeness unknown', set({ share: undefined })],
  'a region that is behind': ['syncing: metadata up to date, lacks 6 blobs, 40% stored, 3 min behind', set({ share: shareOf(4, 6, 180) })],
  'a backlog of unknown age': ['syncing: metadata up to date, lacks 6 blobs, 40% stored', set({ share: shareOf(4, 6, null) })],
  'an unreachable region that is behind': ['critical: unreachable, lacks 6 blobs, 3 min behind', set({ state: 'unreachable', share: shareOf(4, 6, 180) })],
  'a first fill': ['syncing: filling: 2 of 5 images, metadata up to date, lacks 6 blobs, 40% stored, 9 s behind',
    set({ first_fill: { done_images: 2, total_images: 5 }, share: shareOf(4, 6, 9) })],
  'a first fill without its images': ['syncing: filling: choosing the images, metadata up to date, lacks 6 blobs, 40% stored, 9 s behind',
    set({ first_fill: { done_images: 0, total_images: 0 }, share: shareOf(4, 6, 9) })],
  'a region during the backfill of another': ['ok: up to date, complete', status => Object.assign(status.regions[2], { blobs_held: 1, blobs_missing: 9 })],
  'a small lag': ['ok: 3 entries behind, complete', set({ lag: 3 })],
  'a backfill': ['syncing: metadata up to date, lacks 6 blobs', set({ blobs_held: 4, blobs_missing: 6 })],
  'a stalled backfill': ['degraded: metadata up to date, lacks 6 blobs', set({ blobs_missing: 6 }), cluster('under_replicated')],
  'a joining region': ['degraded: joining, catching up: 25%, 9 s left, completeness unknown',
    set({ state: 'joining', catching_up: { done_bytes: 1, total_bytes: 4, eta_seconds: 9 } })],
  'a draining region': ['degraded: draining, up to date, 2 sole replicas', set({ state: 'draining', sole_copies: 2 })],
  'a drained region': ['critical: pushes fail: draining, up to date, 0 sole replicas', set({ state: 'draining' }),
    about('region_draining', { pushes: 'no', cause: 'draining' })],
  'an unreachable region': ['critical: unreachable, state unknown', set({ state: 'unreachable' })],
  'an unreachable region that has missed pushes': ['critical: unreachable, lacks 1 blob', set({ state: 'unreachable', blobs_missing: 1 })],
  'an outdated status': ['unknown: unknown', status => (status.isOutdated = true)],
  'no quorum': ['critical: pushes fail: no quorum, may be stale, completeness unknown', cluster('no_quorum', { pushes: 'no', cause: 'quorum' })],
  'a witness without a quorum': ['unknown: may be stale, stores no blobs', witness, cluster('no_quorum', { pushes: 'no', cause: 'quorum' })],
  'a stale responding region': ['unknown: metadata up to date, completeness unknown', about('stale', { region: 'a', pushes: 'no', cause: 'stale' })],
  'a learner that receives no updates': ['warning: up, 1 warning, may be stale, complete', about('no_updates', { severity: 'warning' })],
  'one of several halted regions': ['degraded: degraded, may be stale, complete', about('log_halted', { region: 'b, c' })],
  'a region whose name is part of another': ['ok: up to date, complete', about('log_halted', { region: 'bb, c' })],
  'a failing volume': ['critical: pushes fail: volume failing, metadata up to date, completeness unknown',
    set({ nodes: [STALLED_NODE] }), about('volume_stalled', STALL)],
  'a failing volume of a standby': ['critical: some pushes fail: standby volume failing, up to date, complete',
    set({ nodes: [{}, STALLED_NODE] }), about('volume_stalled', { ...STALL, severity: 'warning' })],
  'a region in which only a standby responds': ['degraded: degraded, metadata up to date, completeness unknown', about('active_node_unreachable')],
  'an unfinished inventory': ['degraded: degraded, metadata up to date, completeness unknown', about('inventory_unfinished')],
  'an untested bucket': ['unknown: metadata up to date, completeness unknown', set({ object_storage: { read: { state: 'unknown' } } })],
  'a policy that is being applied': ['unknown: metadata up to date, completeness unknown', cluster('policy_applying', { severity: 'warning' })],
  'corrupt replicas': ['warning: metadata up to date, 2 blobs damaged', set({ scrub: { waiting: 2, lost: 0 } })],
  'lost blobs': ['degraded: metadata up to date, some blobs lost', cluster('blobs_lost')],
  'unavailable blobs': ['critical: some pulls fail, metadata up to date, some blobs unavailable',
    cluster('blobs_unavailable', { pulls: 'degraded', cause: 'replicas' })],
  'a freeze': ['critical: pushes fail: frozen, up to date, complete', cluster('frozen', { severity: 'warning', pushes: 'no', cause: 'frozen' })],
};

for (const [name, [expected, ...changes]] of Object.entries(CASES)) {
  test(`describes ${name}`, () => {
    const status = healthyStatus(['a', 'b', 'c']), region = status.regions[1];
    for (const change of changes) change(status, region);
    const { level, problems, replication } = describeRegion(region, status);
    assert.equal(`${level}: ${[...problems, ...replication].join(', ')}`, expected);
  });
}

test('only a ready arbiter without blocked prefixes promises that pushes continue', () => {
  assert.match(describeArbiter({ state: 'ready' }), /Pushes continue/);
  assert.match(describeArbiter({ state: 'ready', blocked_pushes: ['*'] }), /pushes to \* would stop/);
  assert.match(describeArbiter({ state: 'held', holder: 'b', other_region: 'a' }), /^b holds the arbiter, so a cannot take over/);
  for (const state of ['unusable', 'pending']) assert.match(describeArbiter({ state }), /Pushes can stop/);
});

test('says which pushes are refused on purpose', () => {
  const drained = healthyStatus(['a', 'b', 'c']), limited = healthyStatus(['a']);
  addCondition(drained, 'region_draining', { region: 'a', pushes: 'no', cause: 'draining' });
  assert.equal(availability(drained), 'Pushes fail in a on purpose, but work in b and c. Pulls work.');
  const frozen = healthyStatus(['a', 'b']);
  addCondition(frozen, 'frozen', { severity: 'warning', pushes: 'no', cause: 'frozen' });
  assert.equal(availability(frozen), 'Pushes are frozen in all regions. Pulls work.');
  limited.conditions.push({ code: 'quota_nearly_full', subject: 'prefix team' });
  assert.equal(availability(limited), 'Pushes work. Pulls work.');
  limited.conditions[0].cause = 'quota';
  assert.equal(availability(limited), 'Pushes work, except to prefix team. Pulls work.');
});

test('says that pushes fail in all regions only if all of them respond', () => {
  const status = healthyStatus(['a', 'b']);
  addCondition(status, 'ack_unmet', { pushes: 'no', cause: 'ack' });
  assert.equal(availability(status), 'Pushes fail in all regions. Pulls work.');
  status.regions[1].state = 'unreachable';
  assert.equal(availability(status), 'Pushes fail in a. Pulls work.');
});

test('says why a cluster tolerates no failure', () => {
  assert.equal(describeIntolerance(healthyStatus(['a'])), 'only one region stores images');
  assert.equal(describeIntolerance(healthyStatus(['a', 'b'])), 'it has fewer than three voters');
  const status = healthyStatus(['a', 'b', 'c']);
  status.regions[1].sole_copies = 2;
  assert.equal(describeIntolerance(status), '2 blobs have only one replica');
});

test('advises only the policy changes that add a replica', () => {
  assert.deepEqual(secondReplica({ copies: '1', regions: '*' }), ['copies=2']);
  assert.deepEqual(secondReplica({ copies: '3', regions: 'b' }), ['regions=b,OTHER_REGION']);
  assert.deepEqual(secondReplica({ copies: '1', regions: 'b' }), ['copies=2', 'regions=b,OTHER_REGION']);
  assert.equal(secondReplica({ copies: 'all', regions: 'a,b' }), null);
});

test('counts no tags at risk for a region that may have unseen pushes', () => {
  assert.equal(describeTagsAtRisk({ unpullable_tags: [], truncated: false }), '0 tags at risk');
  assert.equal(describeTagsAtRisk({ unpullable_tags: [], truncated: true, unknown: true }), 'impact unknown');
});
