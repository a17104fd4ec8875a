// Shows the command that pulls an image or an artifact, for a client that can read it.

import { html } from './vendor/preact-htm.js';
import { choice, setParams } from './address.js';
import { registryUrl } from './api.js';
import { HelmCommands, isChart } from './helm.js';
import { Command } from './ui.js';
import { option, sh } from './words.js';

/**
 * @typedef {{ artifactType?: string, config?: { mediaType?: string }, layers?: { annotations?: Record<string, string> }[],
 *   manifests?: { artifactType?: string }[] }} Manifest
 */

const IMAGE_CONFIGS = ['application/vnd.oci.image.config.v1+json', 'application/vnd.docker.container.image.v1+json'];
const CLIENTS = { docker: 'Docker', podman: 'Podman', kubernetes: 'Kubernetes' };

/**
 * Some clients repeat the config's media type as the artifact type of an image.
 * @param {{ artifactType?: string }} descriptor
 */
const isArtifact = ({ artifactType }) => Boolean(artifactType) && !IMAGE_CONFIGS.includes(artifactType ?? '');

/** @param {Manifest} manifest */
const isRunnable = manifest => !isArtifact(manifest)
  && (manifest.manifests ? !manifest.manifests.every(isArtifact) : IMAGE_CONFIGS.includes(manifest.config?.mediaType ?? ''));

/**
 * `oras pull` skips the layers that have no file name.
 * @param {string} reference
 * @param {Manifest} manifest
 */
function orasCommand(reference, { layers }) {
  const isPlain = registryUrl.protocol === 'http:';
  return layers?.some(layer => layer.annotations?.['org.opencontainers.image.title'])
    ? sh`oras pull ${reference} ${option('--plain-http', isPlain)}`
    : sh`oras copy --to-oci-layout ${reference} artifact ${option('--from-plain-http', isPlain)}`;
}

/**
 * @param {{ image: { repository: string, digest: string, manifest: Manifest }, tag?: string, hasAccounts: boolean }} props
 */
export function PullCommand({ image: { repository, digest, manifest }, tag, hasAccounts }) {
  if (isChart(manifest)) return HelmCommands({ repository, digest, tag });
  const reference = `${registryUrl.host}/${repository}${tag ? `:${tag}` : `@${digest}`}`;
  const heading = html`<h2 class="hidden">Pull command</h2>`;
  if (!isRunnable(manifest)) return html`<section>${heading}${Command({ text: orasCommand(reference, manifest) })}</section>`;
  const client = choice('client', CLIENTS), isKubernetes = client === 'kubernetes';
  return html`<section>${heading}
    <fieldset class="choice"><legend class="hidden">Client</legend>${Object.entries(CLIENTS).map(([value, label]) => html`
      <label><input type="radio" name="client" checked=${value === client} onChange=${() => setParams({ client: value })} /> ${label}</label>`)}</fieldset>
    <${Command} text=${isKubernetes ? sh`kubectl create deployment app --image=${reference}` : sh`${client} pull ${reference}`} />
    ${isKubernetes && hasAccounts && html`<p class="quiet">If pulls require authentication, create a Secret and add it to the Pod's imagePullSecrets:</p>
      <${Command} text=${sh`roadstead robot create my-cluster --grant ${`${repository}:pull`} --docker-config | kubectl create secret generic registry --type=kubernetes.io/dockerconfigjson --from-file=.dockerconfigjson=/dev/stdin`} />`}
  </section>`;
}
