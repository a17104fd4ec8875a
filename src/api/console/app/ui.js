// What all pages are made of.

import { html, useEffect, useRef, useState } from './vendor/preact-htm.js';
import { ago } from './words.js';

export const Time = ({ at }) => at
  ? html`<time datetime=${new Date(at).toISOString()} title=${new Date(at).toLocaleString()}>${ago(at)}</time>`
  : html`<span>never</span>`;

/** Renders the backquoted parts of a server message as code. */
export const withCode = text => String(text ?? '').split(/`([^`]+)`/).map((part, index) => index % 2 ? html`<code>${part}</code>` : part);

export const Failure = ({ problem }) => problem && html`
  <div class="problem" role="alert"><strong>${withCode(problem.message)}</strong>${' '}
    ${problem.next && html`<div class="next">${withCode(problem.next)}</div>`}</div>`;

export const Loading = ({ of }) => html`<p class="quiet" role="status">Loading ${of} …</p>`;

/// An answer that is on its way, has failed, or is shown.
export const Answer = ({ of, what, children }) => html`
  <${Failure} problem=${of.problem} />
  ${of.data ? children(of.data) : !of.problem && html`<${Loading} of=${what} />`}`;

function Copy({ text, what = 'command' }) {
  const [done, setDone] = useState(false);
  const copy = async () => {
    // Browsers have a clipboard only for pages that came over TLS, or from this machine.
    if (navigator.clipboard) await navigator.clipboard.writeText(text);
    else {
      const field = Object.assign(document.createElement('textarea'), { value: text });
      document.body.append(field);
      field.select();
      document.execCommand('copy');
      field.remove();
    }
    setDone(true);
    setTimeout(() => setDone(false), 2000);
  };
  return html`<button type="button" class="copy" onClick=${copy} aria-label="Copy ${what}">
    ${done ? 'Copied' : 'Copy'}</button>`;
}

/// The command line that does or says the same.
export const Command = ({ text, children }) => text && html`
  <div class="command">${children && html`<span class="quiet">${children}</span>`}
    <code tabindex="0">${text}</code><${Copy} text=${text} /></div>`;

/// `columns`: [head, cell of a row, class]. Wide ones scroll by themselves, unless `stacked` lists their cells vertically on a phone.
export const Table = ({ of, columns, rows, id, stacked }) => html`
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

/// A button that opens what is to be decided. `run` gets the fields by name; what it returns is shown, if
/// anything. `typed`: a name to be typed before anything is destroyed.
export function Action({ label, submitLabel, title, command, typed, opened, ready, run, done, danger, children }) {
  const dialog = useRef(), form = useRef();
  const [isOpen, setOpen] = useState(false);
  const [fields, setFields] = useState({});
  const [state, setState] = useState({});
  const read = () => setFields(Object.fromEntries(new FormData(form.current)));
  useEffect(() => {
    if (!isOpen) return;
    dialog.current.showModal();
    // An input follows its default until its value is assigned, and a poll can change the default.
    for (const input of form.current.querySelectorAll('input')) {
      Object.assign(input, input.type === 'checkbox' ? { checked: input.checked } : { value: input.value });
    }
    read();
  }, [isOpen]);
  const open = () => {
    opened?.();
    setState({});
    setOpen(true);
  };
  const needsConsent = state.problem?.code === 'CONSENT_REQUIRED';
  const values = state.hasConsent ? { ...fields, consent: 'true' } : fields;
  const onInput = ({ target }) => {
    read();
    // Consent covers only the request that the server refused, so editing a field withdraws it.
    if (needsConsent) setState(target.id === 'consent' ? { ...state, hasConsent: target.checked } : {});
  };
  const submit = async event => {
    event.preventDefault();
    setState({ isBusy: true });
    try {
      const element = dialog.current;
      const result = await run(values, () => element.open);
      setState({ result });
      done?.();
      if (!result) element.close();
    } catch (problem) {
      setState({ problem });
    }
  };
  const text = typeof command === 'function' ? command(values) : command;
  const word = typeof typed === 'function' ? typed(fields) : typed;
  const isHeld = state.isBusy || needsConsent && !state.hasConsent || word && fields.typed !== word || ready?.(fields) === false;
  return html`<button type="button" class=${danger ? 'danger' : ''} onClick=${open}>${label}</button>
    ${isOpen && html`<dialog ref=${dialog} onClose=${() => setOpen(false)} aria-labelledby="asked">
      <h2 id="asked">${title ?? label}</h2>
      ${state.result
        ? html`<div role="status">${state.result}</div>
          <div class="buttons"><button type="button" onClick=${() => dialog.current.close()}>Close</button></div>`
        : html`<form ref=${form} onSubmit=${submit} onInput=${onInput}>
          ${typeof children === 'function' ? children(fields) : children}
          ${word && html`<label>Type <strong>${word}</strong> to confirm
            <input name="typed" autocomplete="off" autocapitalize="off" spellcheck=${false} /></label>`}
          ${text && html`<${Command} text=${text}>CLI equivalent:<//>`}
          <${Failure} problem=${state.problem} />
          ${needsConsent && html`<label><input type="checkbox" id="consent" /> I understand, and consent to this change</label>`}
          <div class="buttons">
            <button type="button" onClick=${() => dialog.current.close()}>Cancel</button>
            <button type="submit" class=${danger ? 'danger main' : 'main'} disabled=${isHeld}>
              ${state.isBusy ? 'Working …' : submitLabel ?? label.replace(' …', '')}</button>
          </div></form>`}
    </dialog>`}`;
}
