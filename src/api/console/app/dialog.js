// The dialog through which every change is made. It is rendered outside the page, from the props that its action had when it was
// opened, so no refresh of the page can alter or close it.

import { html, render, useEffect, useRef, useState } from './vendor/preact-htm.js';
import { collectEffects } from './api.js';
import { Command, Failure, Loading, Warnings } from './ui.js';

/**
 * @import { Problem } from './api.js'
 * @import { View } from './vendor/preact-htm.js'
 * @typedef {Record<string, string>} Fields The values of a form, by field name.
 */

/**
 * The server's account of what a change would do. The change cannot be submitted before it has been shown.
 * With `effect`, it is loaded again before the change, which is refused if that part of it differs.
 * @template P
 * @typedef {{ load: () => Promise<P>, view: (previewed: P) => unknown, effect?: (previewed: P) => unknown }} Preview
 */

/**
 * @template [P=unknown]
 * @typedef {object} ActionProps
 * @property {string} label The text of the button that opens the dialog.
 * @property {string} [submitLabel]
 * @property {string} [title]
 * @property {unknown} [subject] The stored values that the user's decision depends on. The dialog says so if they change.
 * @property {string | ((fields: Fields) => string)} [command] The equivalent command line.
 * @property {(fields: Fields) => Preview<P> | undefined} [preview] Loaded at once if the form has no fields, and otherwise on request.
 * @property {string | ((fields: Fields, previewed?: P) => string | undefined)} [typed] A word that the user must type to confirm.
 * @property {(fields: Fields, previewed?: P) => boolean} [ready] The change can be submitted only while this returns true.
 * @property {(fields: Fields, context: { previewed?: P, stop: AbortSignal }) => Promise<View | null>} run Makes the change, and returns
 *   its result if there is more to say than "Done". The dialog adds the `effects` and `warnings` of every response. After a
 *   `CONSENT_REQUIRED` error, it asks for consent, and then sets `fields.consent`.
 * @property {boolean} [isStoppable] Offers a button that aborts `stop` while `run` works.
 * @property {() => void} [done] Called after `run` has succeeded.
 * @property {boolean} [danger]
 * @property {unknown} [children] The text and fields of the form, or a function of its values that returns them.
 */

/**
 * @typedef {{ isBusy?: boolean, isStopping?: boolean, hasConsent?: boolean, problem?: Problem, result?: View | null, effects?: string[] }} Progress
 */

const CONFIRMATION_MS = 10_000;

/** Reports the last change that had nothing more to say than that it was made. */
export function Confirmation() {
  const [change, setChange] = useState(/** @type {{ title?: string }} */ ({}));
  useEffect(() => {
    const show = (/** @type {Event} */ event) => setChange({ title: /** @type {CustomEvent} */ (event).detail });
    addEventListener('confirmation', show);
    return () => removeEventListener('confirmation', show);
  }, []);
  useEffect(() => {
    const timer = setTimeout(() => setChange(current => current.title ? {} : current), CONFIRMATION_MS);
    return () => clearTimeout(timer);
  }, [change]);
  return html`<div class="confirmation" aria-live="polite">${change.title && html`<p><strong>Done:</strong> ${change.title}</p>`}</div>`;
}

/** @param {string} [title] */
const confirmChange = title => dispatchEvent(new CustomEvent('confirmation', { detail: title }));

/**
 * Keeps the preview of the values that the form has now.
 * @template P
 * @param {ActionProps<P>} action
 * @param {Fields} fields
 */
function usePreview(action, fields) {
  const [last, setLast] = useState(/** @type {{ key?: string, previewed?: P, isLoaded?: boolean, problem?: Problem }} */ ({}));
  const preview = action.preview?.(fields), key = JSON.stringify({ ...fields, typed: undefined });
  const current = preview && last.key === key ? last : {};
  const load = async () => {
    if (!preview) return;
    // A confirmation that depends on the preview keeps its field during a reload.
    const pending = { key, previewed: current.previewed };
    setLast(pending);
    const outcome = await preview.load().then(previewed => ({ previewed, isLoaded: true }), problem => ({ problem }));
    setLast(latest => latest === pending ? { key, ...outcome } : latest);
  };
  const confirm = async () => {
    if (!preview?.effect) return;
    const [shown, now] = [/** @type {P} */ (current.previewed), await preview.load()].map(previewed => JSON.stringify(preview.effect?.(previewed)));
    if (shown !== now) throw { message: 'Nothing was saved, because the effect changed after the preview.', next: 'Check the new preview.' };
  };
  const hasFields = key !== '{}', isMissing = Boolean(preview) && !current.isLoaded;
  const content = current.isLoaded ? preview?.view(/** @type {P} */ (current.previewed))
    : current.key || !hasFields ? !current.problem && Loading({ of: 'preview' })
      : html`<p class="quiet">Preview the change before you save it.</p>`;
  // While it is missing, its button submits the form, which validates the fields and makes Enter load the preview.
  const view = preview && html`
    ${(hasFields || current.problem) && html`<button type=${isMissing ? 'submit' : 'button'} onClick=${isMissing ? undefined : load}>Preview</button>`}
    ${Failure({ problem: current.problem })}<div class="preview" aria-live="polite">${content}</div>`;
  return { view, load, confirm, isMissing, previewed: current.previewed };
}

/**
 * @template P
 * @param {{ action: ActionProps<P>, isOutdated: boolean, onClosed: () => void }} props
 */
function Dialog({ action, isOutdated, onClosed }) {
  const { label, title = label.replace(' …', ''), submitLabel = label.replace(' …', ''), command, typed, children } = action;
  const dialog = useRef(/** @type {HTMLDialogElement | null} */ (null));
  /** Set while the change is being made. State would lag behind a second click. */
  const running = useRef(/** @type {AbortController | null} */ (null));
  const [fields, setFields] = useState(/** @type {Fields} */ ({}));
  const [progress, setProgress] = useState(/** @type {Progress} */ ({}));
  const preview = usePreview(action, fields);
  const form = () => dialog.current?.querySelector('form');
  const close = () => dialog.current?.close();
  const read = () => {
    const element = form();
    if (!element) return;
    const values = /** @type {Fields} */ (Object.fromEntries(new FormData(element)));
    setFields(before => JSON.stringify(before) === JSON.stringify(values) ? before : values);
  };
  // A choice can add fields, which have values of their own.
  useEffect(read, [fields]);
  useEffect(() => {
    dialog.current?.showModal();
    if (!form()?.querySelector('[name]:not([name=typed])')) preview.load();
    // A form belongs to its page and its login. A result stays, because it may be a secret that is shown only once.
    const leave = () => !running.current && form() && close();
    const listening = new AbortController();
    for (const type of ['popstate', 'logged-out']) addEventListener(type, leave, { signal: listening.signal });
    return () => listening.abort();
  }, []);
  const { isBusy, problem, result, effects = [] } = progress;
  const isFinished = result !== undefined;
  // The submit button had the focus, and has been disabled or removed since.
  useEffect(() => {
    if (problem || isFinished) /** @type {HTMLElement | null | undefined} */ (dialog.current?.querySelector('.outcome'))?.focus();
  }, [problem, isFinished]);

  const needsConsent = problem?.code === 'CONSENT_REQUIRED';
  const values = progress.hasConsent ? { ...fields, consent: 'true' } : fields;
  const word = typeof typed === 'function' ? typed(fields, preview.previewed) : typed;
  const isHeld = Boolean(isBusy || preview.isMissing || needsConsent && !progress.hasConsent || word && fields.typed !== word
    || action.ready?.(fields, preview.previewed) === false);

  /** @param {Event & { target: HTMLInputElement }} event */
  const onInput = ({ target }) => {
    read();
    // Consent covers only the request that the server refused, so editing a field withdraws it.
    if (needsConsent) setProgress(target.id === 'consent' ? { ...progress, hasConsent: target.checked } : {});
  };
  /** @param {Event} event */
  const submit = async event => {
    event.preventDefault();
    if (running.current) return;
    if (preview.isMissing) return preview.load();
    if (isHeld) return;
    running.current = new AbortController();
    setProgress({ isBusy: true });
    const endCollecting = collectEffects();
    /** @type {Progress} */
    let outcome;
    try {
      await preview.confirm();
      outcome = { result: await action.run(values, { previewed: preview.previewed, stop: running.current.signal }) ?? null };
    } catch (problem) {
      outcome = { problem: /** @type {Problem} */ (problem) };
    }
    const effects = endCollecting();
    running.current = null;
    if (outcome.problem || outcome.result || effects.length) setProgress({ ...outcome, effects });
    else {
      close();
      confirmChange(title);
    }
    // The server may have refused the change because its effect is no longer the one that was shown.
    if (outcome.problem) preview.load();
    else action.done?.();
  };
  const stop = () => {
    running.current?.abort();
    setProgress({ ...progress, isStopping: true });
  };
  /** Browsers let a second Escape close a dialog that refused the first. */
  const onClose = () => running.current ? dialog.current?.showModal() : onClosed();
  /**
   * A result with text to copy may be a secret, which one stray Escape must not discard.
   * @param {Event} event
   */
  const onCancel = event => (running.current || dialog.current?.querySelector('.outcome .copy')) && event.preventDefault();
  /** @param {Event & { target: Element }} event */
  const closeOnLink = ({ target }) => target.closest('a') && close();

  return html`<dialog ref=${dialog} onClose=${onClose} onCancel=${onCancel} aria-labelledby="dialog-title">
    <h2 id="dialog-title">${title}</h2>
    ${isFinished ? html`
      <div class="outcome" role="status" tabindex="-1" onClick=${closeOnLink}>
        ${result ?? html`<p>The change was applied.</p>`}${Warnings({ of: effects })}</div>
      <div class="buttons"><button type="button" onClick=${close}>Close</button></div>`
    : html`<form onSubmit=${submit} onInput=${onInput}>
      <div aria-live="polite">${isOutdated && !isBusy && html`<p class="warning outdated"><strong>This item has changed since you opened the
        ${' '}dialog, or is no longer listed.</strong> The action may no longer apply. Cancel to see the current state.</p>`}</div>
      <div inert=${isBusy}>${typeof children === 'function' ? children(fields) : children}
        ${preview.view}
        ${word && html`<label>Type <strong>${word}</strong> to confirm
          <input name="typed" autocomplete="off" autocapitalize="off" spellcheck=${false} /></label>`}</div>
      ${command && Command({ text: typeof command === 'function' ? command(values) : command, children: 'CLI equivalent:' })}
      <div class="outcome" tabindex="-1">${Failure({ problem })}${Warnings({ of: effects })}</div>
      ${needsConsent && html`<label><input type="checkbox" id="consent" /> I understand, and consent to this change</label>`}
      <div class="buttons">
        ${isBusy && action.isStoppable
          ? html`<button type="button" disabled=${progress.isStopping} onClick=${stop}>${progress.isStopping ? 'Stopping …' : 'Stop'}</button>`
          : html`<button type="button" disabled=${isBusy} onClick=${close}>Cancel</button>`}
        <button type="submit" class=${action.danger ? 'danger main' : 'main'} disabled=${isHeld}>${isBusy ? 'Working …' : submitLabel}</button>
      </div></form>`}
  </dialog>`;
}

/**
 * Opens a dialog. Returns a function that tells it whether its action is outdated.
 * @template P
 * @param {ActionProps<P>} action
 */
function openDialog(action) {
  const root = document.createElement('div');
  const onClosed = () => {
    render(null, root);
    root.remove();
    // The browser returns the focus to the button that opened the dialog, unless that is gone.
    if (document.activeElement === document.body) document.getElementById('main')?.focus({ preventScroll: true });
  };
  /** @param {boolean} isOutdated */
  const show = isOutdated => {
    if (root.isConnected) render(html`<${Dialog} action=${action} isOutdated=${isOutdated} onClosed=${onClosed} />`, root);
  };
  document.getElementById('dialogs')?.append(root);
  confirmChange();
  show(false);
  return show;
}

/**
 * A button that opens the dialog of a change.
 * @template P
 * @param {ActionProps<P>} props
 */
export function Action(props) {
  const opened = useRef(/** @type {{ state: string, setOutdated: (isOutdated: boolean) => void } | null} */ (null));
  const state = JSON.stringify([props.label, props.title, props.subject]);
  useEffect(() => opened.current?.setOutdated(opened.current.state !== state), [state]);
  useEffect(() => () => opened.current?.setOutdated(true), []);
  const open = () => {
    // A dialog blocks the page only from the frame after it is rendered.
    if (!document.querySelector('dialog')) opened.current = { state, setOutdated: openDialog(props) };
  };
  return html`<button type="button" class=${props.danger ? 'danger' : ''} onClick=${open}>${props.label}</button>`;
}
