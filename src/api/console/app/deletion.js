// Deletes a tag or image after a preview, and restores deleted ones.

import { html, useEffect, useRef, useState } from './vendor/preact-htm.js';
import { call, named } from './api.js';
import { Action } from './dialog.js';
import { clusterNames } from './in-use.js';
import { Command, Warnings } from './ui.js';
import { counted, list, option, sh, short, shortened } from './words.js';

/**
 * @import { Problem } from './api.js'
 * @import { Fields } from './dialog.js'
 * @import { AllowedActions, DeleteReport, RestoredWithEffects } from './schemas.js'
 * @typedef {{name: string, digest?: string, report: DeleteReport}} Deletion
 * @typedef {{name: string, since?: number}} RestoreRequest
 */

const MAX_LISTED_ITEMS = 10;

/** @param {{tags: string[], manifests: string[]}} changed */
function itemList({ tags, manifests }) {
  const items = [...tags.map(tag => ['Tag', tag]), ...manifests.map(digest => ['Manifest', short(digest)])];
  return html`<ul>${items.slice(0, MAX_LISTED_ITEMS).map(([kind, item]) => html`<li>${kind} <code>${item}</code></li>`)}
    ${items.length > MAX_LISTED_ITEMS && html`<li>${counted(items.length - MAX_LISTED_ITEMS, 'more item')}</li>`}</ul>`;
}

/** @param {DeleteReport} report */
function consequences(report) {
  const { tags, manifests, remaining_tags: others } = report;
  return html`<p>This deletes ${counted(tags.length, 'tag')} and ${counted(manifests.length, 'manifest')} in all regions:</p>${itemList(report)}
    ${report.in_use && html`<p class="warning"><strong>This is in use in ${clusterNames(report.in_use)}.</strong> Pods that need it will not start on new nodes.</p>`}
    ${report.permanent ? html`<p class="warning">These manifests bypass the recycle bin and cannot be restored.</p>`
      : manifests.length ? html`<p>The manifests, which include any platforms and signatures, move to the recycle bin and can be restored.</p>`
        : html`<p>The image is kept, because ${others.length ? `it is also tagged ${list(others)}` : 'it is part of another image'}.</p>`}`;
}

/**
 * Deletes only what the preview listed: the server refuses the request if the plan has changed since.
 * `kind` is set if `name` is an attachment, such as a signature.
 * @param {{name: string, digest?: string, label: string, kind?: string, done: (deletion: Deletion) => void}} props
 */
export function Delete({ name, digest, label, kind, done }) {
  /** @type {import('./dialog.js').ActionProps<DeleteReport>} */
  const action = {
    label,
    title: `Delete ${shortened(name)}`,
    subject: [name, digest],
    danger: true,
    command: sh`roadstead image delete ${name}`,
    preview: () => ({ load: () => call('POST', '/deletions', { name, dry_run: true }), view: consequences }),
    typed: (_, report) => report?.permanent ? 'delete' : undefined,
    run: async (_, { previewed }) => {
      done({ name, digest, report: await call('POST', '/deletions', { name, plan: previewed?.plan }) });
      return null;
    },
  };
  return html`<${Action} ...${action}>
    ${kind && html`<p class="warning">This ${kind} is attached to an image. <strong>Deleting it may block pulls of that image</strong>, for
      ${' '}example if a policy or an admission controller requires it.</p>`}<//>`;
}

/** @param {RestoreRequest} request */
export const undeleteCommand = ({ name, since }) => sh`roadstead undelete ${name} ${option('--since', since)}`;

/** @param {RestoredWithEffects[]} results */
export function restoreResult(results) {
  /** @param {'tags' | 'manifests' | 'missing' | 'expiring'} field */
  const all = field => results.flatMap(result => result[field]);
  const tags = all('tags'), manifests = all('manifests');
  const warnings = [
    ...all('missing').map(digest => `The platform ${short(digest)} was deleted permanently or never stored, so pulls of it fail.`),
    ...all('expiring').length ? [`No retention rule keeps ${list(all('expiring'))}, so the next retention run deletes it again. `
      + 'Change the `keep` policy, or place a legal hold.'] : [],
  ];
  const view = html`<p>Restored ${counted(tags.length, 'tag')} and ${counted(manifests.length, 'manifest')}.</p>
    ${itemList({ tags, manifests })}${Warnings({ of: warnings })}`;
  return { view, hasWarnings: warnings.length > 0 };
}

/**
 * The server restores a tag to the last image that it had, so this first checks that the image is `digest`.
 * @param {RestoreRequest} request
 * @param {string} [digest]
 */
async function restore(request, digest) {
  const tag = /^[^@]+:(.+)$/.exec(request.name)?.[1];
  if (tag && digest) {
    /** @type {{moves: {digest: string | null}[]}} */
    const { moves } = await call('GET', `/history/${named(request.name)}`);
    const last = moves.find(move => move.digest)?.digest;
    if (last && last !== digest) {
      throw { message: `${request.name} was not restored, because it has since been pushed again, as ${short(last)}.`, next: 'Cancel to see the current state.' };
    }
  }
  /** @type {RestoredWithEffects} */
  const result = await call('POST', '/restore', request);
  if (tag && !result.tags.includes(tag)) {
    throw { message: `${request.name} was pushed again meanwhile, and was not changed.`, next: 'Roll the tag back in its history.' };
  }
  return result;
}

/**
 * `others` names the image's other deleted tags, which the dialog offers too. With `isImageKept`, only a tag is restored.
 * @param {{label: string, request: RestoreRequest, digest?: string, others?: string[], isImageKept?: boolean, done: () => void}} props
 */
export function Restore({ label, request, digest, others = [], isImageKept, done }) {
  /** @param {Fields} fields */
  const requests = fields => [request, ...others.filter(name => fields[name]).map(name => ({ name }))];
  /** @param {Fields} fields */
  const command = fields => requests(fields).map(undeleteCommand).join(' && ');
  /** @param {Fields} fields */
  const run = async fields => {
    const [first, ...rest] = requests(fields);
    const results = [await restore(first, digest)];
    /** @type {string[]} */
    const failures = [];
    for (const other of rest) {
      await restore(other, digest).then(result => results.push(result), (/** @type {Problem} */ { message }) =>
        failures.push(`Failed to restore ${other.name}: ${message} (try again on the repository's page)`));
    }
    const { view, hasWarnings } = restoreResult(results);
    return hasWarnings || failures.length ? html`${view}${Warnings({ of: failures })}` : null;
  };
  return html`<${Action} label=${label} submitLabel="Restore" title="Restore ${shortened(request.name)}" subject=${[request, digest, others]}
    command=${command} run=${run} done=${done}>
    ${digest && html`<p>Image: <code>${short(digest)}</code></p>`}
    <p>${isImageKept ? 'The image still exists. The tag points to it again in all regions, with its original push time.'
      : 'The image is restored in all regions, with its platforms, its signatures and its original push time.'}</p>
    ${others.length > 0 && html`<fieldset class="choice stacked"><legend>Also restore its other tags</legend>
      ${others.map(name => html`<label><input type="checkbox" name=${name} /> ${name}</label>`)}</fieldset>`}<//>`;
}

/**
 * Reports the outcome of an action. It takes the focus, because the button that had it may be gone.
 * @param {{children: unknown}} props
 */
function Notice({ children }) {
  const element = useRef(/** @type {HTMLElement | null} */ (null));
  useEffect(() => element.current?.focus(), []);
  return html`<section class="health" ref=${element} tabindex="-1" aria-label="Result">${children}</section>`;
}

/**
 * Tracks a page's last deletion until a restore. `notice` reports it, and `reload` is called after each change.
 * @param {() => void} reload
 */
export function useDeletion(reload) {
  const [last, setLast] = useState(/** @type {{deletion?: Deletion, canUndo?: boolean}} */ ({}));
  /** @type {(deletion: Deletion, allowed: AllowedActions) => void} */
  const onDeleted = (deletion, allowed) => {
    setLast({ deletion, canUndo: allowed.restore });
    reload();
  };
  const onRestored = () => {
    setLast({});
    reload();
  };
  let notice;
  if (last.deletion) {
    const { name, digest, report } = last.deletion;
    // Without `since`, restoring a digest could also restore tags that were deleted earlier.
    const request = name.includes('@') ? { name, since: report.since } : { name };
    notice = html`<${Notice} key="deleted ${name}"><p>Deleted <strong>${shortened(name)}</strong>${report.permanent && ' permanently'}.</p>
      ${!report.permanent && html`
        ${last.canUndo && html`<${Restore} label="Undo …" request=${request} digest=${digest} isImageKept=${!report.manifests.length} done=${onRestored} />`}
        <${Command} text=${undeleteCommand(request)}>${last.canUndo ? 'CLI equivalent:' : 'A user who may push and delete can undo this:'}<//>`}<//>`;
  }
  return { notice, isDeleted: Boolean(last.deletion), onDeleted, onRestored };
}
