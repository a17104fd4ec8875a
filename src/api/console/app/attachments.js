// Recognizes signatures, SBOMs and attestations, and lists those of an image.

import { html } from './vendor/preact-htm.js';
import { named, useLive } from './api.js';
import { Delete } from './deletion.js';
import { Failure, Table } from './ui.js';
import { short } from './words.js';

/**
 * @typedef {{ kind: string, subject?: string }} Attachment `subject` is the digest of the image that it is attached to.
 * @typedef {{ kind: string, name: string, type: unknown, digest: string }} Row
 */

const POLL_INTERVAL_MS = 10_000;
/** @type {Record<string, string>} */
const TAG_KINDS = { '.sig': 'signature', '.att': 'attestation', '.sbom': 'SBOM', '': 'referrers index' };
/** @type {[RegExp, string][]} */
const TYPE_KINDS = [[/vulnerability/, 'scan report'], [/spdx|cyclonedx|sbom/, 'SBOM'], [/sig|cosign/, 'signature'], [/in-toto|attestation|provenance/, 'attestation']];

/** @param {string} type */
const kindOfType = type => TYPE_KINDS.find(([pattern]) => pattern.test(type))?.[1] ?? 'artifact';

/**
 * Parses a tag that attaches an artifact to an image, such as cosign's `sha256-HEX.sig`.
 * @param {string} [tag]
 * @returns {Attachment | undefined}
 */
export function parseAttachedTag(tag) {
  const match = tag?.match(/^sha256-([0-9a-f]{64})(|\.sig|\.att|\.sbom)$/);
  return match ? { kind: TAG_KINDS[match[2]], subject: `sha256:${match[1]}` } : undefined;
}

/**
 * Returns the attachment that a manifest is, if any. A cosign signature names its image only in its tag.
 * @param {{ subject?: { digest: string }, artifactType?: string, config?: { mediaType: string }, layers?: { mediaType: string }[] }} manifest
 * @param {string} [tag]
 * @returns {Attachment | undefined}
 */
export function attachmentOf({ subject, artifactType, config, layers }, tag) {
  if (subject) return { kind: kindOfType(artifactType ?? config?.mediaType ?? ''), subject: subject.digest };
  return parseAttachedTag(tag) ?? (/cosign\.simplesigning/.test(layers?.[0]?.mediaType ?? '') ? { kind: 'signature' } : undefined);
}

/** @param {{ repository: string, attachment: Attachment }} props */
export const AttachedTo = ({ repository, attachment: { kind, subject } }) => html`<span class="badge">${kind}</span>
  ${subject && html`${' '}of <a href="#/image/${repository}@${subject}"><code>${short(subject)}</code></a>`}`;

/**
 * Lists an image's referrers and attached tags.
 * @param {{ image: { repository: string, digest: string, referrers: { artifact_type: string, digest: string }[], more_referrers: boolean,
 *   allowed: import('./schemas.js').AllowedActions, badges?: import('./schemas.js').Badges },
 *   onDeleted: (deletion: import('./deletion.js').Deletion) => void }} props
 */
export function Attachments({ image: { repository, digest, referrers, more_referrers: hasMore, allowed, badges }, onDeleted }) {
  /** @type {import('./api.js').Live<import('./schemas.js').RepositoryShown>} */
  const tagged = useLive(`/repositories/${named(repository)}?search=${digest.replace(':', '-')}`, POLL_INTERVAL_MS);
  /** @type {Row[]} */
  const rows = [
    ...referrers.map(({ artifact_type: type, digest }) => ({ kind: kindOfType(type), name: `${repository}@${digest}`, type: type || '–', digest })),
    ...(tagged.data?.tags ?? []).flatMap(({ tag, digest }) => {
      const kind = parseAttachedTag(tag)?.kind;
      return kind ? [{ kind, name: `${repository}:${tag}`, type: html`tag <code>${tag.replace(/(?<=-\w{12})\w+/, '…')}</code>`, digest }] : [];
    }),
  ];
  /** @type {import('./ui.js').Column<Row>[]} */
  const columns = [
    ['Artifact', row => html`<a href="#/image/${row.name}">${row.kind}</a>`],
    ['Type', row => row.type], ['Digest', row => html`<code>${short(row.digest)}</code>`],
  ];
  if (allowed.delete && !badges?.held) columns.push(['Actions', row => html`<${Delete} label="Delete …" name=${row.name} kind=${row.kind} done=${onDeleted} />`]);
  return html`<h2>Signatures, SBOMs and attestations</h2>${Failure(tagged)}
    ${rows.length ? Table({ of: 'Attached artifacts', columns, rows, id: row => row.name, stacked: true })
      : tagged.data && html`<p class="quiet">No attached artifacts. Add one with <code>cosign sign</code> or <code>oras attach</code>.</p>`}
    ${hasMore && html`<p class="quiet">Additional artifacts are not shown.</p>`}`;
}
