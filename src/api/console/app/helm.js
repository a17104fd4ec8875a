// Shows the commands that pull and install a Helm chart.

import { html } from './vendor/preact-htm.js';
import { registryUrl } from './api.js';
import { Command } from './ui.js';
import { option, sh } from './words.js';

/** @param {{config?: {mediaType?: unknown}}} manifest */
export const isChart = manifest => manifest.config?.mediaType === 'application/vnd.cncf.helm.config.v1+json';

/** @param {{repository: string, digest: string, tag?: string}} props */
export function HelmCommands({ repository, digest, tag }) {
  // Helm writes the `+` of a version as `_` in the tag, and accepts only versions as tags.
  const version = tag?.replaceAll('_', '+');
  const isVersion = /^v?\d+\.\d+\.\d+([-+]|$)/.test(version ?? '');
  const chart = `oci://${registryUrl.host}/${repository}${isVersion ? '' : `@${digest}`}`;
  const options = [...option('--version', isVersion && version), ...option('--plain-http', registryUrl.protocol === 'http:')];
  return html`<section><h2>Helm commands</h2>
    <${Command} text=${sh`helm pull ${chart} ${options}`} /><${Command} text=${sh`helm install my-release ${chart} ${options}`} /></section>`;
}
