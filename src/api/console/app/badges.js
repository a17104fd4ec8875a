// Shows an image's badges and last pull, in tag lists and on the image page.

import { html } from './vendor/preact-htm.js';
import { Time, withCode } from './ui.js';

/** @import { Badges } from './schemas.js' */

/**
 * Returns the badges that apply, each with its label, its CSS class and an explanation.
 * @param {Badges} facts
 */
function describe({ signed, severity, decision, objection, immutable, held }) {
  /** @type {[boolean, string, string, string][]} */
  const badges = [
    [decision === 'deny', 'blocked', 'bad', `Pulls are denied: ${objection}`],
    [decision === 'warn', 'pull warning', 'ill', `Pulls succeed with a warning: ${objection}`],
    [decision === 'unavailable', 'policy unchecked', 'ill', `The pull policies could not be checked: ${objection}`],
    [severity != null, `vulnerable: ${severity}`, severity === 'critical' || severity === 'high' ? 'bad' : 'ill',
      `The highest severity that a scan found is ${severity}.`],
    [signed === true, 'signed', 'well', 'A trusted key or signer signed this image.'],
    [signed === false, 'unsigned', '', 'No trusted key or signer signed this image.'],
    [immutable, 'immutable', '', 'A policy forbids moving or deleting the tag, and deleting its image.'],
    [held, 'held', '', 'A legal hold protects this image from deletion.'],
  ];
  return badges.filter(([applies]) => applies).map(([, label, tone, explanation]) => ({ label, tone, explanation }));
}

/** @param {{of?: Badges}} props */
export function Badges({ of }) {
  const badges = of ? describe(of) : [];
  return badges.length ? badges.map(({ label, tone, explanation }) => html`
    <span class="badge ${tone}" title=${explanation}>${label}</span>${' '}`) : '–';
}

/**
 * Lists the last pull, and each badge with its explanation.
 * @param {{badges?: Badges, pulledAt?: number | null}} props
 */
export const ImageFacts = ({ badges, pulledAt }) => html`<dl class="facts wide badges">
  ${badges && describe(badges).map(({ label, tone, explanation }) => html`
    <div><dt><span class="badge ${tone}">${label}</span></dt><dd>${withCode(explanation)}</dd></div>`)}
  <div><dt>Last pull</dt><dd><${LastPull} at=${pulledAt} />
    ${!pulledAt && html`<span class="quiet">. Regions report pulls in batches, so recent ones may be missing.</span>`}</dd></div></dl>`;

/**
 * Pulls are reported late, and older releases did not record them all, so a missing time does not mean "never".
 * @param {{at?: number | null}} props
 */
export const LastPull = ({ at }) => at ? html`<${Time} at=${at} />` : html`<span class="quiet">none recorded</span>`;
