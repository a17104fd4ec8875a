// Dialog in which users change their own password.

import { html } from './vendor/preact-htm.js';
import { basicAuth, call } from './api.js';
import { Action } from './dialog.js';
import { sh } from './words.js';

/** @param {{ name: string }} props */
export function ChangePassword({ name }) {
  /** @param {import('./dialog.js').Fields} fields */
  const run = async ({ current, password, repeated }) => {
    if (password !== repeated) throw new Error('The new passwords do not match.');
    // Authenticating with the current password instead of the session makes the server verify it.
    await call('PUT', `/accounts/${encodeURIComponent(name)}/password`, { password }, basicAuth(name, current)).catch(problem => {
      throw problem.status === 401 ? new Error('The current password is incorrect.') : problem;
    });
    dispatchEvent(new CustomEvent('logged-out', { detail: 'Password changed. Log in with the new password.' }));
    return null;
  };
  return html`<${Action} label="Change password …" title="Change your password" command=${sh`roadstead user password ${name}`} run=${run}>
    <label>Current password<input name="current" type="password" required autocomplete="current-password" /></label>
    <label>New password<input name="password" type="password" required minlength="8" autocomplete="new-password" /></label>
    <label>Repeat the password<input name="repeated" type="password" required autocomplete="new-password" /></label>
    <p>Your sessions end, and you must run <code>docker login</code> again. Access keys keep working.</p><//>`;
}
