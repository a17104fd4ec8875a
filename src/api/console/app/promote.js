// Promotes an image by copying it to another repository or tag.

import { html } from './vendor/preact-htm.js';
import { call } from './api.js';
import { Action } from './dialog.js';
import { counted, sh, short } from './words.js';

/** @import { CopiedImage, WhoAmI } from './schemas.js' */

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
 * Repeats the request while the server is still fetching layers, until the user closes the dialog.
 * @param {{source: string, destination: string}} request
 * @param {() => boolean} isOpen
 * @returns {Promise<CopiedImage>}
 */
async function copy(request, isOpen) {
  for (let attempt = 1; ; attempt++) {
    try {
      return await call('POST', '/copy', request);
    } catch (problem) {
      const { code } = /** @type {import('./api.js').Problem} */ (problem);
      if (code !== 'STILL_FETCHING' || attempt === MAX_COPY_ATTEMPTS || !isOpen()) throw problem;
    }
  }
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
  /** @param {import('./dialog.js').Fields} fields */
  const command = fields => sh`roadstead image copy ${source} ${destination(fields)}`;
  /** @param {import('./dialog.js').Fields} fields @param {() => boolean} isOpen */
  const run = async (fields, isOpen) => result(await copy({ source, destination: destination(fields) }, isOpen));
  return html`<${Action} label="Promote …" title="Promote ${repository}${tag ? `:${tag}` : `@${short(digest)}`}"
    command=${command} run=${run} done=${done}>
    <p>The image is copied with its platforms, signatures and SBOMs. If the destination tag exists, it moves to this image.</p>
    <label>Destination repository<input name="repository" required placeholder="prod/app" pattern="[^:@]+"
      title="Enter a repository name without a host, tag or digest." autocapitalize="off" spellcheck=${false} /></label>
    <label>Destination tag<input name="tag" required=${Boolean(tag)} defaultValue=${tag} autocapitalize="off" spellcheck=${false} /></label><//>`;
}
