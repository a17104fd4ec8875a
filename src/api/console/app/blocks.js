// Lists, places and lifts the blocks of digests.

import { html } from './vendor/preact-htm.js';
import { param, setParams } from './address.js';
import { call, useLive } from './api.js';
import { Action } from './dialog.js';
import { Answer, Table, Time, Warnings } from './ui.js';
import { list, number, sh, short, shortened } from './words.js';

/**
 * @import { Fields } from './dialog.js'
 * @import { Column } from './ui.js'
 * @import { Block, BlockChangeWithEffects, BlockPreview, Blocks as BlockList } from './schemas.js'
 */

const PAGE_SIZE = 20;
const POLL_INTERVAL_MS = 10_000;

/** @param {string} image */
const pathOf = image => `/blocks/${encodeURIComponent(image)}`;

/** @param {string[]} regions */
const pendingWarning = regions => html`<p class="warning">${list(regions)} did not confirm the current blocks, and may serve a blocked image
  ${' '}until reconnected. Reconnect or stop ${regions.length > 1 ? 'these regions' : 'that region'}, because clients try the next region after a refusal.</p>`;

/** @param {BlockPreview} preview */
function affected({ digest, images, sharing, clusters }) {
  /** @param {string} label @param {string[]} names */
  const fact = (label, names) => html`<p class="response"><strong>${label}:</strong> ${shortened(names.join(', ')) || 'none'}</p>`;
  return html`${fact('Digest', [digest])}${fact('Affected images', images)}${fact('Other indexes that share a platform', sharing)}
    ${fact('Clusters that report them as in use', clusters)}`;
}

/**
 * Without `digest`, the dialog asks for an image. `block` is the existing block of that digest.
 * @param {{ digest?: string, block?: Block, done: () => void }} props
 */
export function BlockImage({ digest, block, done }) {
  /** @param {Fields} fields */
  const target = fields => digest ?? (fields.image ?? '').trim().replace(/.*@/, '');
  /** @param {Fields} fields */
  const preview = fields => ({
    load: () => call('GET', pathOf(target(fields))),
    view: (/** @type {BlockPreview} */ found) => html`${Warnings({ of: found.notes })}${affected(found)}`,
  });
  /**
   * Blocks the digest of the preview, because a tag may have moved since.
   * @param {Fields} fields
   * @param {{ previewed: BlockPreview }} context
   */
  const run = async (fields, { previewed }) => {
    const { reason } = fields, image = target(fields);
    const { pending_regions: pending } = /** @type {BlockChangeWithEffects} */ (await call('PUT', pathOf(previewed.digest), { reason }));
    const now = image === previewed.digest ? previewed : await /** @type {Promise<BlockPreview>} */ (call('GET', pathOf(image))).catch(() => null);
    if (now?.digest === previewed.digest && !pending.length) return null;
    return html`<p>The block of <code>${previewed.digest}</code> was saved.</p>
      ${now?.digest !== previewed.digest && html`<p class="warning">${now
        ? html`<strong>${image} now points to another image,</strong> <code>${short(now.digest)}</code>. To block that too, repeat this action.`
        : `Failed to check whether ${image} still points to that image.`}</p>`}
      ${pending.length > 0 && pendingWarning(pending)}`;
  };
  return html`<${Action} danger label=${block ? 'Change block reason …' : 'Block image …'} submitLabel=${block && 'Replace reason'}
    title=${block ? 'Change the reason of the block' : 'Block an image in every repository'} subject=${[digest, block]} preview=${preview} run=${run} done=${done}
    command=${(/** @type {Fields} */ fields) => sh`roadstead image block ${target(fields) || 'IMAGE'} --reason=${fields.reason || 'TEXT'}`}>
    <p class="quiet">A block deletes nothing. It does not reach running containers, node caches, peer mirrors, edge sites, or clients that fall back to an upstream.</p>
    ${!digest && html`<label>Digest, image ID or REPOSITORY:TAG
      <input name="image" required placeholder="sha256:…" autocomplete="off" autocapitalize="off" spellcheck=${false} /></label>`}
    <label>Reason, shown to clients<input name="reason" required maxlength="500" defaultValue=${block?.reason} /></label><//>`;
}

/** @param {{ block: Block, done: () => void }} props */
function Unblock({ block, done }) {
  const path = pathOf(block.digest);
  // The notes name the block's author and reason.
  const preview = () => ({ load: () => call('GET', path), view: affected, effect: (/** @type {BlockPreview} */ found) => found.notes });
  const run = async () => {
    const { pending_regions: pending } = /** @type {BlockChangeWithEffects} */ (await call('DELETE', path));
    return pending.length ? html`<p>The block was lifted.</p>
      <p class="warning">${list(pending)} did not confirm the change, and may refuse the image until reconnected.</p>` : null;
  };
  return html`<${Action} danger label="Unblock …" title="Lift the block of ${short(block.digest)}" subject=${block} run=${run} done=${done}
    command=${sh`roadstead image unblock ${block.digest}`} preview=${preview}>
    <p>${block.by} placed this block with the reason <strong>${block.reason}</strong></p>
    <p>Clients can pull these images again, unless another block or a policy refuses them.</p><//>`;
}

/**
 * Lists the blocks that affect the image `digest`. They can name its index, one of its platforms or its image ID.
 * @param {{ digest: string, blocks: Block[], done: () => void }} props
 */
export const ImageBlocks = ({ digest, blocks, done }) => blocks.map(block => html`<div class="problem" key=${block.digest}>
  <p><strong>${block.digest === digest ? 'This image is blocked' : html`The block of <code>${short(block.digest)}</code> affects this image`}:</strong>
    ${' '}${block.reason}</p>
  <p class="quiet">Blocked by ${block.by} <${Time} at=${block.at_ms} />.</p><${Unblock} block=${block} done=${done} /></div>`);

export function Blocks() {
  const live = useLive('/blocks', POLL_INTERVAL_MS);
  const limit = param('blocks') === 'all' ? Infinity : PAGE_SIZE;
  /** @type {Column<Block>[]} */
  const columns = [
    ['Digest', row => html`<a href="#/images?search=${row.digest}"><code class="step">${row.digest}</code></a>`],
    ['Reason', row => row.reason, 'wrap'],
    ['Blocked', row => html`<${Time} at=${row.at_ms} /> by ${row.by}`],
    ['Actions', row => html`<${Unblock} block=${row} done=${live.again} />`],
  ];
  return html`<div class="title"><h2>Blocked images</h2><${BlockImage} done=${live.again} /></div>
    <${Answer} of=${live} what="blocks">${(/** @type {BlockList} */ { blocks, isolated_region: isolated, pending_regions: pending }) => html`
      ${isolated ? html`<p class="warning">${isolated} has no contact with a leader, so it may lack blocks and cannot check the other regions.
        ${' '}Open the console of a region that has a quorum.</p>` : pending.length > 0 && pendingWarning(pending)}
      ${blocks.length ? Table({ of: 'Blocked images', columns, rows: blocks.slice(0, limit), id: row => row.digest })
        : html`<p class="quiet">No image is blocked.</p>`}
      ${blocks.length > limit && html`<button type="button" onClick=${() => setParams({ blocks: 'all' })}>Show all ${number(blocks.length)} blocks</button>`}`}<//>`;
}
