// Lists, places and lifts the blocks of digests.

import { html, useState } from './vendor/preact-htm.js';
import { call, useLive } from './api.js';
import { Action } from './dialog.js';
import { Answer, Table, Time, withCode } from './ui.js';
import { list, sh } from './words.js';

/**
 * @import { Fields } from './dialog.js'
 * @import { Column } from './ui.js'
 * @import { Block, BlockChange, BlockPreview } from './schemas.js'
 */

const PAGE_SIZE = 20;
const DIGEST = /^(sha256:[0-9a-f]{64}|sha512:[0-9a-f]{128})$/;

/** @param {BlockChange} confirmation */
const pendingWarning = ({ pending_regions }) => pending_regions.length ? html`<p class="warning">
  ${list(pending_regions)} did not confirm the current blocks, and may serve a blocked image until reconnected.</p>` : null;

/** @param {{ digest: string }} props */
function Affected({ digest }) {
  /** @param {string} label @param {string[]} names */
  const fact = (label, names) => html`<p class="response"><strong>${label}:</strong> ${names.join(', ') || 'none'}</p>`;
  return html`<${Answer} of=${useLive(`/blocks/${digest}`)} what="affected images">${(/** @type {BlockPreview} */ preview) => html`
    ${fact('Affected images', preview.images)}${fact('Other indexes that share a platform', preview.sharing)}
    ${fact('Clusters that report them as in use', preview.clusters)}
    ${preview.notes.map(note => html`<p class="warning response">${withCode(note)}</p>`)}`}<//>`;
}

/** @param {{ digest?: string, done: () => void }} props */
export function BlockImage({ digest, done }) {
  /** @param {Fields} fields */
  const target = fields => digest ?? (fields.digest ?? '').trim().replace(/.*@/, '');
  /** @param {Fields} fields */
  const run = async fields => pendingWarning(await call('PUT', `/blocks/${target(fields)}`, { reason: fields.reason }));
  return html`<${Action} danger label="Block image …" title="Block an image in every repository" run=${run} done=${done}
    ready=${(/** @type {Fields} */ fields) => DIGEST.test(target(fields))}
    command=${(/** @type {Fields} */ fields) => sh`roadstead image block ${target(fields) || 'DIGEST'} --reason=${fields.reason || 'TEXT'}`}>
    ${(/** @type {Fields} */ fields) => html`
      ${!digest && html`<label>Full manifest digest<input name="digest" required placeholder="sha256:…" autocomplete="off" /></label>`}
      <label>Reason, shown to clients<input name="reason" required maxlength="500" /></label>
      ${DIGEST.test(target(fields)) && html`<${Affected} key=${target(fields)} digest=${target(fields)} />`}
      <p class="quiet">A block deletes nothing. It does not reach running containers, node caches, peer mirrors, edge sites, or clients that fall back to an upstream.</p>`}<//>`;
}

export function Blocks() {
  const live = useLive('/blocks');
  const [limit, setLimit] = useState(PAGE_SIZE);
  /** @type {Column<Block>[]} */
  const columns = [
    ['Digest', row => html`<code class="step">${row.digest}</code>`],
    ['Reason', row => row.reason, 'wrap'],
    ['Blocked', row => html`<${Time} at=${row.at_ms} /> by ${row.by}`],
    ['Actions', row => html`<${Action} danger label="Unblock …" title="Lift the block" command=${sh`roadstead image unblock ${row.digest}`}
      done=${live.again} run=${async () => pendingWarning(await call('DELETE', `/blocks/${row.digest}`))}><p>Clients can pull the image again.</p><//>`],
  ];
  return html`<div class="title"><h2>Blocked images</h2><${BlockImage} done=${live.again} /></div>
    <${Answer} of=${live} what="blocks">${(/** @type {BlockChange & { blocks: Block[] }} */ found) => html`${pendingWarning(found)}
      ${found.blocks.length ? Table({ of: 'Blocked images', columns, rows: found.blocks.slice(0, limit), id: row => row.digest, stacked: true })
        : html`<p class="quiet">No image is blocked.</p>`}
      ${found.blocks.length > limit && html`<button onClick=${() => setLimit(limit * 5)}>Show more blocks</button>`}`}<//>`;
}
