// Form controls for the values of policies.

import { html } from './vendor/preact-htm.js';

/**
 * @import { Fields } from './dialog.js'
 * @typedef {{ option: string, label: string, units?: string[], placeholder?: string }} Custom A value to type in, which is a number if it has units.
 * @typedef {{ choices: Record<string, string>, custom?: Custom }} Control
 */

const CUSTOM = 'custom';
const SEVERITIES = ['critical', 'high', 'medium', 'low', 'negligible', 'unknown'];
const REGION_COUNTS = { choices: Object.fromEntries([1, 2, 3, 4, 5, 6, 7].map(count => [count, count === 1 ? '1 region' : `${count} regions`])) };

/** @type {Record<string, Control | undefined>} */
const CONTROLS = {
  ack: REGION_COUNTS,
  copies: { choices: { ...REGION_COUNTS.choices, all: 'All regions' } },
  visibility: { choices: { private: 'Private', public: 'Public: anyone can pull' } },
  immutable: { choices: { false: 'No tags', true: 'All tags' }, custom: { option: 'Tags that match patterns', label: 'Patterns', placeholder: 'v*,release-*' } },
  frozen: { choices: { true: 'Frozen: refuse pushes and deletions', false: 'Not frozen' } },
  quota: { choices: { none: 'No limit' }, custom: { option: 'Limit storage', label: 'Size', units: ['GB', 'TB', 'MB', 'GiB', 'TiB', 'MiB'] } },
  bin: { choices: { none: 'No recycle bin' }, custom: { option: 'Keep deleted images for a period', label: 'Days', units: ['d'] } },
  untagged: { choices: { keep: 'Never' }, custom: { option: 'After a period', label: 'Days', units: ['d'] } },
  unsigned: { choices: { allow: 'Allow pulls', warn: 'Allow pulls with a warning', refuse: 'Block pulls' } },
  findings: { choices: Object.fromEntries([['off', 'No check'], ...SEVERITIES.map(severity => [severity, `Block pulls at ${severity} severity or above`]),
    ...SEVERITIES.map(severity => [`warn:${severity}`, `Warn at ${severity} severity or above`])]) },
};

/**
 * Returns the value that the fields of `valueFields` hold, in the CLI's format, or an empty string.
 * @param {string} key
 * @param {Fields} fields
 */
export function readValue(key, fields) {
  const value = (fields[key] ?? '').trim(), custom = CONTROLS[key]?.custom;
  if (!custom || value !== CUSTOM) return value;
  const typed = (fields[`${key}.typed`] ?? '').trim();
  return typed && typed + (fields[`${key}.unit`] ?? custom.units?.[0] ?? '');
}

/**
 * Returns the fields for the value of `key`, or a text field if the key has no control.
 * `emptyOption` names the meaning of an empty value. Without it, a value is required.
 * @param {{ key: string, label: string, fields: Fields, stored?: string, emptyOption?: string }} options
 */
export function valueFields({ key, label, fields, stored = '', emptyOption }) {
  const control = CONTROLS[key];
  if (!control) {
    return html`<label key=${key}>${label}<input name=${key} required=${!emptyOption} defaultValue=${stored} autocomplete="off" spellcheck=${false} /></label>`;
  }
  const { choices, custom } = control, selected = stored && !(stored in choices) ? CUSTOM : stored, units = custom?.units;
  const options = [['', emptyOption ?? 'Select …'], ...Object.entries(choices), ...custom ? [[CUSTOM, custom.option]] : []];
  const typed = selected !== CUSTOM ? '' : units ? parseFloat(stored) : stored;
  return html`<div key=${key}><label>${label}<select name=${key} required=${!emptyOption}>
    ${options.map(([value, text]) => html`<option value=${value} selected=${value === selected}>${text}</option>`)}</select></label>
    ${custom && (fields[key] ?? selected) === CUSTOM && html`<div class="row">
      <label>${custom.label}<input name="${key}.typed" required defaultValue=${typed} placeholder=${custom.placeholder} autocomplete="off"
        ...${units ? { type: 'number', min: 1 } : {}} /></label>
      ${units && units.length > 1 && html`<label>Unit<select name="${key}.unit">${units.map(unit => html`<option>${unit}</option>`)}</select></label>`}</div>`}</div>`;
}

/** @param {string} key */
export const hasControl = key => key in CONTROLS;

/** Returns a stored value as it is shown to people. @param {string} key @param {unknown} value */
export const valueLabel = (key, value) => key === 'findings' && value === 'any' ? 'off' : String(value);
