// Follows a pass of garbage collection or of the integrity check through the regions in which it was just started.

import { html, useRef } from './vendor/preact-htm.js';
import { useLive } from './api.js';
import { Failure, withCode } from './ui.js';
import { list } from './words.js';

/** @typedef {{ text: string, isOver?: boolean, isFailed?: boolean }} Stage */

const POLL_INTERVAL_MS = 1000;

/**
 * `started` is the response that started the passes, and `path` reports their progress.
 * @template {{ name: string, node: string, error: string | null }} R
 * @param {{ what: string, path: string, started: R[], stageOf: (now: R, start: R) => Stage, next: string }} props `next` follows a failure.
 */
export function Passes({ what, path, started, stageOf, next }) {
  // A later pass replaces the figures of this one, so a region's final stage is kept.
  const { current: final } = useRef(/** @type {Map<string, Stage>} */ (new Map()));
  /** @type {import('./api.js').Live<{ regions: R[] }>} */
  const live = useLive(final.size < started.length && path, POLL_INTERVAL_MS);
  /** @type {(start: R) => Stage} */
  const currentStage = start => {
    if (start.error) return { text: `no response, so it may not have started: ${start.error}`, isOver: true, isFailed: true };
    const now = live.data?.regions.find(({ node }) => node === start.node);
    if (!live.data) return { text: 'started' };
    if (!now) return { text: 'the node has left the cluster', isOver: true, isFailed: true };
    return now.error ? { text: `started, but not responding: ${now.error}` } : stageOf(now, start);
  };
  const stages = started.map(start => {
    const stage = final.get(start.node) ?? currentStage(start);
    if (stage.isOver) final.set(start.node, stage);
    return { ...stage, name: start.name };
  });
  const failed = stages.filter(stage => stage.isFailed).map(stage => stage.name);
  const isOver = stages.every(stage => stage.isOver);
  return html`
    ${failed.length > 0 ? html`<p class="problem"><strong>${what} did not succeed in ${list(failed)}.</strong> ${withCode(next)}</p>`
      : html`<p><strong>${what} has ${isOver ? 'finished' : 'started'}.</strong></p>`}
    <ul>${stages.map(({ name, text }) => html`<li><strong>${name}:</strong> ${withCode(text)}</li>`)}</ul>
    ${Failure({ problem: live.problem })}
    ${!isOver && html`<p class="quiet">It continues if you close this dialog.</p>`}`;
}
