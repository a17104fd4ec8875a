// Deletes a tag or image after a preview, undoes the deletion, and restores from a repository's recycle bin.

import { html, useEffect, useRef, useState } from './vendor/preact-htm.js';
import { call } from './api.js';
import { Action } from './dialog.js';
import { clusterNames } from './in-use.js';
import { Pager } from './pager.js';
import { Answer, Command, Failure, Loading, Table, Time } from './ui.js';
import { counted, duration, list, option, sh, short, shortened } from './words.js';

/**
 * @import { AllowedActions, Bin, BinnedManifest, DeleteReport } from './schemas.js'
 * @typedef {{name: string, report: DeleteReport}} Deletion
 * @typedef {{report?: DeleteReport, problem?: import('./api.js').Problem}} Preview
 */

const MAX_LISTED_ITEMS = 10;

/** @param {{name: string, preview: Preview, setPreview: (preview: Preview) => void}} props */
function Consequences({ name, preview: { report, problem }, setPreview }) {
  useEffect(() => {
    let isOpen = true;
    call('POST', '/deletions', { name, dry_run: true })
      .then(report => ({ report: /** @type {DeleteReport} */ (report) }), problem => ({ problem }))
      .then(preview => isOpen && setPreview(preview));
    return () => {
      isOpen = false;
      setPreview({});
    };
  }, [name]);
  if (!report) return problem ? html`<${Failure} problem=${problem} />` : html`<${Loading} of="preview" />`;
  const { tags, manifests, remaining_tags: others } = report;
  const items = [...tags.map(tag => ['Tag', tag]), ...manifests.map(digest => ['Manifest', short(digest)])];
  return html`<p>This deletes ${counted(tags.length, 'tag')} and ${counted(manifests.length, 'manifest')} in all regions:</p>
    <ul>${items.slice(0, MAX_LISTED_ITEMS).map(([kind, item]) => html`<li>${kind} <code>${item}</code></li>`)}
      ${items.length > MAX_LISTED_ITEMS && html`<li>${counted(items.length - MAX_LISTED_ITEMS, 'more item')}</li>`}</ul>
    ${report.in_use && html`<p class="warning"><strong>This is in use in ${clusterNames(report.in_use)}.</strong> Pods that need it will not start on new nodes.</p>`}
    ${report.permanent ? html`<p class="warning">These manifests bypass the recycle bin and cannot be restored.</p>`
      : manifests.length ? html`<p>The manifests, which include any platforms and signatures, move to the recycle bin and can be restored.</p>`
        : html`<p>The image is kept, because ${others.length ? `it is also tagged ${list(others)}` : 'it is part of another image'}.</p>`}`;
}

/**
 * Deletes only what the preview listed: the server refuses the request if the plan has changed since.
 * `kind` is set if `name` is an attachment, such as a signature.
 * @param {{name: string, label: string, kind?: string, done: (deletion: Deletion) => void}} props
 */
export function Delete({ name, label, kind, done }) {
  const [preview, setPreview] = useState(/** @type {Preview} */ ({}));
  const run = async () => {
    done({ name, report: await call('POST', '/deletions', { name, plan: preview.report?.plan }) });
    return null;
  };
  return html`<${Action} label=${label} title="Delete ${shortened(name)}" danger command=${sh`roadstead image delete ${name}`}
    typed=${preview.report?.permanent ? 'delete' : undefined} ready=${() => Boolean(preview.report)} run=${run}>
    ${kind && html`<p class="warning">This ${kind} is attached to an image. <strong>Deleting it may block pulls of that image</strong>, for
      ${' '}example if a policy or an admission controller requires it.</p>`}
    <${Consequences} name=${name} preview=${preview} setPreview=${setPreview} /><//>`;
}

/** @param {{name: string, since?: number}} request */
const undeleteCommand = ({ name, since }) => sh`roadstead undelete ${name} ${option('--since', since)}`;

/**
 * `others` names the image's other deleted tags. The dialog offers them, because a restored image leaves the recycle bin.
 * @param {{label: string, request: {name: string, since?: number}, others?: string[], done: (warnings: string[]) => void}} props
 */
export function Restore({ label, request, others = [], done }) {
  /** @param {import('./dialog.js').Fields} fields */
  const requests = fields => [request, ...others.filter(name => fields[name]).map(name => ({ name }))];
  /** @param {import('./dialog.js').Fields} fields */
  const command = fields => requests(fields).map(undeleteCommand).join(' && ');
  /** @param {import('./dialog.js').Fields} fields */
  const run = async fields => {
    /** @type {{expiring: string[], missing: string[]}[]} */
    const results = [];
    for (const one of requests(fields)) results.push(await call('POST', '/restore', one));
    const expiring = results.flatMap(result => result.expiring), [{ missing }] = results;
    done([
      ...expiring.length ? [`No retention rule keeps ${list(expiring)}, so the next retention run deletes it again.`] : [],
      ...missing.length ? [`The image is incomplete: ${counted(missing.length, 'platform')} could not be restored.`] : [],
    ]);
    return null;
  };
  return html`<${Action} label=${label} title="Restore ${shortened(request.name)}" command=${command} run=${run}>
    <p>The image is restored in all regions, including its platforms and signatures.</p>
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
 * Tracks a page's last deletion or restore. `notice` reports it, and `reload` is called after each change.
 * @param {() => void} reload
 */
export function useDeletion(reload) {
  const [last, setLast] = useState(/** @type {{deletion?: Deletion, canUndo?: boolean, restored?: string, warnings?: string[]}} */ ({}));
  /** @type {(deletion: Deletion, allowed: AllowedActions) => void} */
  const onDeleted = (deletion, allowed) => {
    setLast({ deletion, canUndo: allowed.restore });
    reload();
  };
  /** @type {(name: string, warnings: string[]) => void} */
  const onRestored = (restored, warnings) => {
    setLast({ restored, warnings });
    reload();
  };
  let notice;
  if (last.deletion) {
    const { name, report } = last.deletion;
    // Without `since`, restoring a digest could also restore tags that were deleted earlier.
    const request = name.includes('@') ? { name, since: report.since } : { name };
    notice = html`<${Notice} key="deleted ${name}"><p>Deleted <strong>${shortened(name)}</strong>${report.permanent && ' permanently'}.</p>
      ${!report.permanent && html`
        ${last.canUndo && html`<${Restore} label="Undo …" request=${request} done=${onRestored.bind(null, name)} />`}
        <${Command} text=${undeleteCommand(request)}>${last.canUndo ? 'CLI equivalent:' : 'A user who may push and delete can undo this:'}<//>`}<//>`;
  } else if (last.restored) {
    notice = html`<${Notice} key="restored ${last.restored}"><p>Restored <strong>${shortened(last.restored)}</strong>.</p>
      ${last.warnings?.map(warning => html`<p class="warning">${warning}</p>`)}<//>`;
  }
  return { notice, isDeleted: Boolean(last.deletion), onDeleted, onRestored };
}

/**
 * Returns one row for each deleted tag or untagged manifest.
 * @param {BinnedManifest[]} manifests
 */
export const binRows = manifests => manifests.flatMap(entry => (entry.tags.length ? entry.tags : ['']).map(tag => ({
  ...entry,
  tag,
  name: tag ? `${entry.repository}:${tag}` : `${entry.repository}@${entry.digest}`,
  others: entry.tags.filter(other => other !== tag).map(other => `${entry.repository}:${other}`),
})));

/**
 * Lists a repository's recycle bin. Hidden while the bin is empty.
 * @param {{repository: string, page: import('./api.js').Live<Bin> & import('./pager.js').Steps,
 *   done: (name: string, warnings: string[]) => void}} props
 */
export function RecycleBin({ repository, page, done }) {
  if (!page.data?.manifests.length && !page.problem && !page.previous) return null;
  const rows = binRows(page.data?.manifests ?? [])
    .sort((one, other) => Number(!one.tag) - Number(!other.tag) || one.deleted_seconds_ago - other.deleted_seconds_ago);
  /** @type {import('./ui.js').Column<typeof rows[number]>[]} */
  const columns = [
    ['Tag', row => row.tag || 'untagged'],
    ['Digest', row => html`<code>${short(row.digest)}</code>`],
    ['Deleted', row => html`<${Time} at=${Date.now() - row.deleted_seconds_ago * 1000} /> by ${row.deleted_by || 'unknown'}`],
    ['Permanent deletion', row => {
      const clusters = page.data?.in_use?.[`${row.repository}@${row.digest}`];
      return clusters ? `not while in use in ${list(clusters)}` : `in ${duration(row.seconds_left)}`;
    }],
  ];
  if (rows.some(row => row.allowed.restore)) {
    columns.push(['Actions', row => html`<${Restore} label="Restore …" request=${{ name: row.name }} others=${row.others}
      done=${done.bind(null, row.name)} />`]);
  }
  return html`<h2>Recycle bin</h2>
    <${Answer} of=${page} what="recycle bin">${() => html`
      <${Table} of="Recycle bin" columns=${columns} rows=${rows} id=${(/** @type {typeof rows[number]} */ row) => row.name + row.digest} />`}<//>
    <${Pager} page=${page} of="the recycle bin" />
    <${Command} text=${sh`roadstead recycle-bin list ${repository}`}>CLI equivalent:<//>`;
}
