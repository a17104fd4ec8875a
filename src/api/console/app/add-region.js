// Creates the join token of a new region, and shows the command that starts its node.

import { html } from './vendor/preact-htm.js';
import { call } from './api.js';
import { Action } from './dialog.js';
import { Tolerance } from './tolerance.js';
import { Command } from './ui.js';
import { bytes, option, sh } from './words.js';

/**
 * @import { Fields } from './dialog.js'
 * @import { ExpectedFill, JoinInvitation } from './schemas.js'
 */

/** @param {{ invitation: JoinInvitation }} props */
function JoinCommand({ invitation: { region, role, token, join, raft_profile: profile, registry_tls: hasTls } }) {
  const servesClients = role !== 'witness';
  // Without TLS, the registry keeps its default address on loopback.
  const registry = servesClients && hasTls
    ? ['--registry-listen', '0.0.0.0:5000', '--registry-cert', 'CERTIFICATE.pem', '--registry-key', 'KEY.pem'] : [];
  const listeners = [...registry, '--peer-listen', '0.0.0.0:5010', '--peer-advertise', 'HOST:5010'];
  const admission = [...join.flatMap(address => option('--join', address)), ...option('--join-token', token)];
  return html`<p>Run this command on the new machine. Replace DIR with its data directory and HOST with an address that other
    regions can reach. The join token is shown only once, admits one node as ${region}, and expires in 24 hours.</p>
    <${Command} text=${sh`roadstead serve --data-dir DIR --region ${region} --role ${role} --raft-profile ${profile} ${listeners} ${admission}`} />
    ${servesClients && (hasTls ? html`<p>Replace CERTIFICATE.pem and KEY.pem with a certificate and key for the new region's host name.</p>`
      : html`<p>The command serves clients only on 127.0.0.1. To serve other machines, add <code>--registry-listen</code> and set up TLS.</p>`)}`;
}

/** @param {{ region: string, fill: ExpectedFill }} props */
const Fill = ({ region, fill }) => html`
  ${fill.total_bytes > 0 && html`<p>${region} will receive ${bytes(fill.bytes)} of the registry's ${bytes(fill.total_bytes)} as replicas.</p>`}
  ${fill.limits.map(({ prefix, copies, regions }) => html`<p>The policy of ${prefix} stores each blob in only ${copies} of ${regions} regions.
    To store it in all of them, run <code>${sh`roadstead policy set ${prefix} copies=${fill.supports_all ? 'all' : regions}`}</code>.</p>`)}`;

/** @param {Fields} fields */
async function invite({ name, role }) {
  /** @type {JoinInvitation} */
  const invitation = await call('POST', `/regions/${encodeURIComponent(name)}/join-token`, { role });
  const { region, token, expected_fill: fill } = invitation;
  return html`${token ? html`<${JoinCommand} invitation=${invitation} />`
    : html`<p>This cluster issues no join tokens. The name ${region} is unblocked, so any certificate for it from your CA can now join.
      Start the new node with <code>cluster.join</code>.</p>`}
    <p>${region} appears on the overview when it joins as a ${invitation.role}, with this effect:</p>
    <${Tolerance} change=${invitation} />
    ${fill && html`<${Fill} region=${region} fill=${fill} />`}
    <p>To withdraw the invitation, run <code>${sh`roadstead region cancel-add ${region}`}</code>.</p>`;
}

/** @param {{ done: () => void }} props */
export const AddRegion = ({ done }) => html`<${Action} label="Add region …" run=${invite} done=${done}
  command=${(/** @type {Fields} */ { name, role }) => sh`roadstead region add ${name || 'NAME'} --role ${role ?? 'voter'}`}>
  <label>Name<input name="name" required placeholder="eu-west" autocapitalize="off" spellcheck=${false} /></label>
  <label>Role<select name="role"><option value="voter">voter: stores images and votes</option>
    <option value="learner">learner: stores images</option><option value="witness">witness: votes only</option></select></label>
<//>`;
