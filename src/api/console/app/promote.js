// Promotes an image by copying it to another repository or tag.

import { html } from './vendor/preact-htm.js';
import { call } from './api.js';
import { Action } from './dialog.js';
import { counted, sh, short } from './words.js';

/** @import { CopiedImage, CopyPlan, WhoAmI } from './schemas.js' */

const PUSH_RIGHTS = ['admin', 'push', 'create', 'overwrite'];
/** The server works on each attempt for 30 seconds, so attempts need no backoff. */
const MAX_COPY_ATTEMPTS = 20;

/**
 * Returns whether the user may push to any repository. The server checks the chosen destination.
 * @param {WhoAmI} me
 */
export const mayPromote = me => !me.kind || me.permissions.some(grant => grant.rights.some(right => PUSH_RIGHTS.includes(right)));

/** @param {import('./dialog.js').Fields} fields */
const destination = ({ repository = '', tag = '' }) => [repository.trim() || 'REPOSITORY', tag.trim()].filter(Boolean).join(':');

/**
 * Repeats the request while the server is still fetching layers, until the user stops it.
 * @param {{source: string, destination: string}} request
 * @param {AbortSignal} stop
 * @returns {Promise<CopiedImage>}
 */
async function copy(request, stop) {
  for (let attempt = 1; ; attempt++) {
    try {
      return await call('POST', '/copy', request);
    } catch (problem) {
      const { code } = /** @type {import('./api.js').Problem} */ (problem);
      if (code !== 'STILL_FETCHING' || attempt === MAX_COPY_ATTEMPTS) throw problem;
      if (stop.aborted) throw { message: 'The copy was stopped before it finished.', next: 'Promote the image again to continue it.' };
    }
  }
}

/** @param {CopyPlan} plan */
function consequences({ repository, tag, digest, previous, is_new_repository: isNew, host_name: host }) {
  const name = tag ? `${repository}:${tag}` : `${repository}@${short(digest)}`;
  if (host) {
    return html`<p class="warning"><strong>${host} looks like a host name, but nothing is sent to that host.</strong>
      ${' '}This creates the repository ${repository} in this registry. Omit the host name, or use <code>roadstead export</code> to copy
      ${' '}to another registry.</p>`;
  }
  if (previous === digest) return html`<p>${name} already points to this image. Only missing attachments are copied.</p>`;
  if (previous) {
    return html`<p class="warning"><strong>This replaces the image of ${name}.</strong> The tag moves from <code>${short(previous)}</code>
      ${' '}to <code>${short(digest)}</code>. You can roll it back in its history.</p>`;
  }
  return html`<p>${tag ? `This creates the tag ${name}` : `This copies the image to ${name}, without a tag`}${isNew && ', in a new repository'}.</p>`;
}

/** @param {CopiedImage} copied */
function result({ repository, tag, digest, previous, attachments, changed }) {
  const name = tag ? `${repository}:${tag}` : `${repository}@${digest}`;
  const link = html`<a class="step" href="#/image/${name}">${name}</a>`;
  const attached = attachments ? ` with ${counted(attachments, 'attached artifact')}` : '';
  return html`<p>${changed ? html`Copied to ${link}${attached}.` : html`${link} is already up to date.`}</p>
    ${previous && previous !== digest && html`<p>The tag previously pointed to <code>${short(previous)}</code>.</p>`}`;
}

/**
 * Copies by digest, so that a concurrent push to the tag cannot change which image is promoted.
 * @param {{repository: string, digest: string, tag?: string, done?: () => void}} props
 */
export function Promote({ repository, digest, tag, done }) {
  const source = `${repository}@${digest}`;
  /** @type {(fields: import('./dialog.js').Fields) => Promise<CopyPlan>} */
  const plan = fields => call('POST', '/copy/plan', { source, destination: destination(fields), dry_run: true });
  /** @type {import('./dialog.js').ActionProps<CopyPlan>} */
  const action = {
    label: 'Promote …',
    title: `Promote ${repository}${tag ? `:${tag}` : `@${short(digest)}`}`,
    subject: source,
    command: fields => sh`roadstead image copy ${source} ${destination(fields)}`,
    preview: fields => ({ load: () => plan(fields), view: consequences, effect: previewed => previewed.previous }),
    typed: (_, previewed) => previewed?.host_name ? 'create' : undefined,
    isStoppable: true,
    run: async (fields, { stop }) => result(await copy({ source, destination: destination(fields) }, stop)),
    done,
  };
  return html`<${Action} ...${action}>
    <p>The image is copied with its platforms, signatures and SBOMs.</p>
    <label>Destination repository<input name="repository" required placeholder="prod/app" pattern=" *[^:@ ]+ *"
      title="Enter a repository name without a host, tag or digest." autocapitalize="off" spellcheck=${false} /></label>
    <label>Destination tag<input name="tag" required=${Boolean(tag)} defaultValue=${tag} pattern=" *[^ ]+ *"
      title="Enter a tag without spaces." autocapitalize="off" spellcheck=${false} /></label><//>`;
}
