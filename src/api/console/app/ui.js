// What all pages are made of.

import { html, useState } from './vendor/preact-htm.js';
import { ago } from './words.js';

export const Time = ({ at }) => at
  ? html`<time datetime=${new Date(at).toISOString()} title=${new Date(at).toLocaleString()}>${ago(at)}</time>`
  : html`<span>none yet</span>`;

/** Renders the backquoted parts of a server message as code. */
export const withCode = text => String(text ?? '').split(/`([^`]+)`/).map((part, index) => index % 2 ? html`<code>${part}</code>` : part);

export const Failure = ({ problem }) => problem && html`
  <div class="problem" role="alert"><strong>${withCode(problem.message)}</strong>${' '}
    ${problem.next && html`<div class=${problem.next.startsWith('`') ? '' : 'next'}>${withCode(problem.next)}</div>`}</div>`;

export const Warnings = ({ of }) => of.map(warning => html`<p class="warning response">${withCode(warning)}</p>`);

export const Loading = ({ of }) => html`<p class="quiet" role="status">Loading ${of} …</p>`;

/// An answer that is on its way, has failed, or is shown.
export const Answer = ({ of, what, children }) => html`
  <${Failure} problem=${of.problem} />
  ${of.data ? children(of.data) : !of.problem && html`<${Loading} of=${what} />`}`;

/** Copies `text`, which is shown by the element before the button. */
function Copy({ text }) {
  const [outcome, setOutcome] = useState();
  const copy = ({ currentTarget: button }) => {
    // The Clipboard API exists only over TLS and on localhost. Copying a selection works everywhere, and leaves the text selected if it fails.
    const shown = button.previousElementSibling, put = event => (event.clipboardData.setData('text/plain', text), event.preventDefault());
    getSelection().selectAllChildren(shown);
    addEventListener('copy', put);
    const isCopied = document.execCommand('copy');
    removeEventListener('copy', put);
    setOutcome(isCopied ? 'copied' : 'failed');
    if (!isCopied) return;
    getSelection().removeAllRanges();
    setTimeout(setOutcome, 2000);
  };
  return html`<button type="button" class="copy" onClick=${copy} aria-label=${outcome === 'copied' ? undefined : 'Copy command'}>${outcome === 'copied' ? 'Copied' : 'Copy'}</button>
    ${outcome === 'failed' && html`<span class="warning" role="alert">The browser refused to copy. Copy the selected text yourself.</span>`}`;
}

/// The command line that does or says the same.
export const Command = ({ text, children }) => text && html`
  <div class="command">${children && html`<span class="quiet">${children}</span>`}
    <code tabindex="0">${text}</code><${Copy} text=${text} /></div>`;

/// `columns`: [head, cell of a row, class]. Wide ones scroll by themselves, unless `stacked` lists their cells vertically on a phone.
/// A table with actions is stacked, so that they stay on the screen.
export const Table = ({ of, columns, rows, id, stacked = columns.some(([head]) => head === 'Actions') }) => html`
  <div class=${stacked ? 'scroll cards' : 'scroll'} tabindex="0" role="region" aria-label=${of}>
    <table><caption class="hidden">${of}</caption>
      <thead><tr>${columns.map(([head, , kind]) => html`<th scope="col" class=${kind}>${head}</th>`)}</tr></thead>
      <tbody>${rows.map(row => html`<tr key=${id?.(row)}>${columns.map(([head, cell, kind], at) => at
        ? html`<td class=${kind} data-label=${head}>${cell(row)}</td>`
        : html`<th scope="row" class=${kind}>${cell(row)}</th>`)}</tr>`)}</tbody>
    </table></div>`;

/// By shape and word, and by color besides.
const SHAPES = { unreachable: '✕', complete: '●', partial: '◐', metadata: '○' };
export const State = ({ is, children }) => html`
  <span class="state ${is}"><span aria-hidden="true">${SHAPES[is]}</span> ${children ?? is}</span>`;

export const Bar = ({ part, of, what }) => html`
  <progress max=${of || 1} value=${of ? part : 1} aria-label=${what}></progress>`;
