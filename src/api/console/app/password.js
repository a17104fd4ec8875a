// Dialogs in which users change their own password, and administrators reset that of another user.

import { html } from './vendor/preact-htm.js';
import { basicAuth, call } from './api.js';
import { Action } from './dialog.js';
import { sh } from './words.js';

const newPasswordFields = () => html`
  <label>New password<input name="password" type="password" required minlength="8" autocomplete="new-password" /></label>
  <label>Repeat the password<input name="repeated" type="password" required autocomplete="new-password" /></label>`;

/** @param {string} name @param {import('./dialog.js').Fields} fields @param {Record<string, string>} [headers] */
async function setPassword(name, { password, repeated }, headers) {
  if (password !== repeated) throw new Error('The new passwords do not match.');
  await call('PUT', `/accounts/${encodeURIComponent(name)}/password`, { password }, headers);
  return null;
}

/** @param {{ name: string }} props */
export function ChangePassword({ name }) {
  /** @param {import('./dialog.js').Fields} fields */
  const run = async fields => {
    // Authenticating with the current password instead of the session makes the server verify it.
    await setPassword(name, fields, basicAuth(name, fields.current)).catch(problem => {
      throw problem.status === 401 ? new Error('The current password is incorrect.') : problem;
    });
    dispatchEvent(new CustomEvent('logged-out', { detail: 'Password changed. Log in with the new password.' }));
    return null;
  };
  return html`<${Action} label="Change password …" title="Change your password" command=${sh`roadstead user password ${name}`} run=${run}>
    <label>Current password<input name="current" type="password" required autocomplete="current-password" /></label>
    ${newPasswordFields()}
    <p>Your sessions end, and you must run <code>docker login</code> again. Access keys keep working.</p><//>`;
}

/** @param {{ account: import('./schemas.js').Account }} props */
export const ResetPassword = ({ account: { name, provider, created_at_ms: createdAt } }) => html`
  <${Action} label="Reset password …" title="Reset the password of ${name}" subject=${[createdAt, provider]} command=${sh`roadstead user password ${name}`}
    run=${(/** @type {import('./dialog.js').Fields} */ fields) => setPassword(name, fields)}>
    ${newPasswordFields()}
    <p>The old password stops working, and so do the sessions that were opened with it. Access keys keep working.</p>
    ${provider && html`<p class="warning">With a password, ${name} can log in without the identity provider ${provider}.</p>`}<//>`;
