// Shows the commands that pull and install a Helm chart.

import { html } from './vendor/preact-htm.js';
import { registryUrl } from './api.js';
import { Command } from './ui.js';

/** @param {{config?: {mediaType?: unknown}}} manifest */
export const isChart = manifest => manifest.config?.mediaType === 'application/vnd.cncf.helm.config.v1+json';

/** @param {{repository: string, digest: string, tag?: string}} props */
export function HelmCommands({ repository, digest, tag }) {
  // Helm writes the `+` of a version as `_` in the tag, and accepts only versions as tags.
  const version = tag?.replaceAll('_', '+');
  const reference = version && /^v?\d+\.\d+\.\d+([-+]|$)/.test(version) ? ` --version ${version}` : `@${digest}`;
  const chart = `oci://${registryUrl.host}/${repository}${reference}${registryUrl.protocol === 'http:' ? ' --plain-http' : ''}`;
  return html`<section><h2>Helm commands</h2>
    <${Command} text="helm pull ${chart}" /><${Command} text="helm install my-release ${chart}" /></section>`;
}
