// A menu for rare and destructive actions.

import { html, useEffect, useRef, useState } from './vendor/preact-htm.js';

const WIDTH_PX = 208, GAP_PX = 4;
/** @type {Record<string, number>} */
const STEPS = { ArrowDown: 1, ArrowUp: -1 };

/**
 * Closes before an action opens its dialog, so that the focus returns to the menu's button afterward.
 * It is placed relative to the page, so that no table clips it.
 * @param {{ of: string, children: unknown }} props
 */
export function Menu({ of, children }) {
  const menu = useRef(/** @type {HTMLElement | null} */ (null));
  const [place, setPlace] = useState(/** @type {Record<string, string> | null} */ (null));
  const buttons = () => [...menu.current?.querySelectorAll('button') ?? []];
  const close = () => {
    setPlace(null);
    buttons()[0]?.focus();
  };
  useEffect(() => {
    if (!place) return;
    const listening = new AbortController();
    /** @param {Event} event */
    const leave = ({ target }) => menu.current?.contains(/** @type {Node} */ (target)) || setPlace(null);
    for (const type of ['pointerdown', 'focusin']) addEventListener(type, leave, { signal: listening.signal });
    return () => listening.abort();
  }, [place]);
  const open = () => {
    const { right, bottom } = buttons()[0].getBoundingClientRect();
    setPlace({ left: `${scrollX + Math.max(right - WIDTH_PX, GAP_PX)}px`, top: `${scrollY + bottom + GAP_PX}px`, width: `${WIDTH_PX}px` });
  };
  /** @param {KeyboardEvent} event */
  const onKeyDown = event => {
    if (!place) return;
    if (event.key === 'Escape') close();
    if (!STEPS[event.key]) return;
    event.preventDefault();
    const all = buttons();
    all.at((all.findIndex(button => button === event.target) + STEPS[event.key]) % all.length)?.focus();
  };
  return html`<div class="menu" ref=${menu} onKeyDown=${onKeyDown}>
    <button type="button" aria-label="Actions for ${of}" aria-expanded=${Boolean(place)} onClick=${place ? close : open}>Actions</button>
    <div hidden=${!place} style=${place ?? {}} onClickCapture=${close}>${children}</div></div>`;
}
