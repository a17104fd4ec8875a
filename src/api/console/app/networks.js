// The form field and dialog that limit an account to networks.

import { html } from './vendor/preact-htm.js';
import { planned, segment } from './access-plan.js';
import { call } from './api.js';
import { Action } from './dialog.js';
import { commandOf, option, sh } from './words.js';

/** @param {string} [text] */
const split = (text = '') => text.split(/[\s,]+/).filter(Boolean);

/**
 * Returns the `from` field of a new account, which is omitted to use the default.
 * @param {string} [text]
 */
export const fromField = text => split(text).length ? { from: split(text) } : {};

/** @param {string} [text] */
export const fromOption = text => option('--from', split(text).join(','));

/** @param {{value?: string}} props */
export const NetworksField = ({ value }) => html`<label>Allowed networks (optional)
  <input name="from" defaultValue=${value} placeholder="10.0.0.0/8, 2001:db8::/32" autocomplete="off" /></label>`;

/** @param {{name: string, kind: string, from?: string[], done: () => void}} props */
export function LimitNetworks({ name, kind, from = [], done }) {
  /** @param {{from?: string, consent?: string}} fields */
  const command = fields =>
    sh`roadstead ${commandOf(kind)} limit ${name} --from ${split(fields.from ?? from.join()).join() || 'any'} ${option('--consent', Boolean(fields.consent))}`;
  const change = planned({
    change: fields => ({ change: 'limit', account: name, from: split(fields.from) }),
    describe: (plan, fields) => html`${from.length > 0 && html`<p class="response">This replaces the limit to ${from.join(', ')}.</p>`}
      ${plan.warnings.length === 0 && html`<p>The change does not widen access.${
        split(fields.from).length > 0 && ` Requests of ${name} from other networks will be refused.`}</p>`}`,
    run: fields => call('PUT', `/accounts/${segment(name)}/networks?consent=${Boolean(fields.consent)}`, { from: split(fields.from) }).then(() => null),
  });
  return html`<${Action} label="Networks …" submitLabel="Save" title="Limit ${name} to networks" subject=${from} done=${done} command=${command} ...${change}>
    <p>The limit applies to the next request in every region. Leave the field empty to remove it.</p>
    <${NetworksField} value=${from.join(', ')} /><//>`;
}
