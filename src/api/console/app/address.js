// The address holds the view, as in `#/images/team/app?search=v1&sort=name`, so that Back, a reload and a shared link restore it.
// The whole console renders again when the address changes, so a page reads its parameters while it renders.

import { html, useEffect, useRef, useState } from './vendor/preact-htm.js';

/** @typedef {Event & { currentTarget: { value: string } }} FieldEvent */

/** A search may read a whole list, so it starts only once the user pauses typing. */
const SEARCH_DELAY_MS = 250;

export function readAddress() {
  const [path, ...query] = location.hash.slice(1).split('?');
  return { path, params: new URLSearchParams(query.join('?')) };
}

/** @param {string} name */
export const param = name => readAddress().params.get(name) ?? '';

/**
 * Returns the parameter if it is a key of `choices`, and otherwise the first key.
 * @param {string} name
 * @param {Record<string, string>} choices
 */
export const choice = (name, choices) => Object.hasOwn(choices, param(name)) ? param(name) : Object.keys(choices)[0];

/**
 * Sets parameters, and removes those whose value is empty. With `isStep`, Back returns to the view before the change.
 * @param {Record<string, string | string[]>} changes
 */
export function setParams(changes, isStep = false) {
  const { path, params } = readAddress();
  for (const [name, values] of Object.entries(changes)) {
    params.delete(name);
    for (const value of [values].flat().filter(Boolean)) params.append(name, value);
  }
  history[isStep ? 'pushState' : 'replaceState'](null, '', `#${path}${String(params) && `?${params}`}`);
  dispatchEvent(new Event('hashchange'));
}

/**
 * A text field for the parameter `name`. A change returns each list whose pages are in a parameter `pager` to its first page.
 * @param {{ label: string, name: string, pager?: string | string[], placeholder?: string }} props
 */
export function SearchField({ label, name, pager = 'page', placeholder }) {
  const value = param(name);
  const [typed, setTyped] = useState(value);
  const timer = useRef(/** @type {number | undefined} */ (undefined)), lastSet = useRef(value);
  useEffect(() => {
    if (value === lastSet.current) return;
    clearTimeout(timer.current);
    setTyped(lastSet.current = value);
  }, [value]);
  useEffect(() => () => clearTimeout(timer.current), []);
  /** @param {FieldEvent} event */
  const onInput = ({ currentTarget: { value: text } }) => {
    const { path } = readAddress();
    setTyped(text);
    clearTimeout(timer.current);
    const firstPages = Object.fromEntries([pager].flat().map(pages => [pages, '']));
    timer.current = setTimeout(() => path === readAddress().path && setParams({ [name]: lastSet.current = text.trim(), ...firstPages }), SEARCH_DELAY_MS);
  };
  return html`<label>${label}<input type="search" value=${typed} onInput=${onInput} placeholder=${placeholder}
    autocomplete="off" autocapitalize="off" spellcheck=${false} /></label>`;
}

/**
 * A list of the `choices` of the parameter `name`, as values and their labels. `pager` is as in `SearchField`.
 * @param {{ label: string, name: string, choices: Record<string, string>, pager?: string }} props
 */
export function ChoiceField({ label, name, choices, pager = 'page' }) {
  /** @param {FieldEvent} event */
  const onChange = ({ currentTarget: { value } }) => setParams({ [name]: value === Object.keys(choices)[0] ? '' : value, [pager]: '' });
  return html`<label>${label}<select value=${choice(name, choices)} onChange=${onChange}>
    ${Object.entries(choices).map(([value, text]) => html`<option value=${value}>${text}</option>`)}</select></label>`;
}
