// One image: how to pull it, which regions have it, and what it is made of.

import { html, useState } from './vendor/preact-htm.js';
import { call, named, registryUrl, useLive } from './api.js';
import { AttachedTo, Attachments, attachmentOf } from './attachments.js';
import { ImageFacts } from './badges.js';
import { BlockImage } from './blocks.js';
import { platform, readConfig } from './config.js';
import { Delete, useDeletion } from './deletion.js';
import { Action } from './dialog.js';
import { Findings } from './findings.js';
import { HelmCommands, isChart } from './helm.js';
import { History } from './history.js';
import { Hold } from './holds.js';
import { clusterNames } from './in-use.js';
import { Menu } from './menu.js';
import { Promote, mayPromote } from './promote.js';
import { Pulls } from './pulls.js';
import { Visibility } from './tags.js';
import { Answer, Bar, Command, State, Table, Time } from './ui.js';
import { bytes, counted, list, sh, short, shortened } from './words.js';

const PULLS = {
  Docker: name => sh`docker pull ${name}`,
  Podman: name => sh`podman pull ${name}`,
  Kubernetes: name => sh`kubectl create deployment app --image=${name}`,
};

function Pull({ name, me }) {
  const [tool, setTool] = useState('Docker');
  return html`<section><h2 class="hidden">Pull command</h2>
    <fieldset class="choice"><legend class="hidden">Client</legend>${Object.keys(PULLS).map(one => html`
      <label><input type="radio" name="tool" checked=${one === tool} onChange=${() => setTool(one)} /> ${one}</label>`)}</fieldset>
    <${Command} text=${PULLS[tool](`${registryUrl.host}/${name}`)} />
    ${tool === 'Kubernetes' && me.kind && html`<p class="quiet">If pulls require authentication, create a Secret and add it to the Pod's imagePullSecrets:</p>
      <${Command} text=${sh`roadstead robot create my-cluster --grant ${`${name.split(/[:@]/)[0]}:pull`} --docker-config | kubectl create secret generic registry --type=kubernetes.io/dockerconfigjson --from-file=.dockerconfigjson=/dev/stdin`} />`}
  </section>`;
}

function Where({ name, canReplicate, status }) {
  const live = useLive(`/images/${named(name)}`, 2000);
  const isUnreachable = row => status?.regions.some(region => region.name === row.name && region.state === 'unreachable');
  const columns = [
    ['Region', row => html`<a href="#/regions/${row.name}">${row.name}</a>`],
    ['Status', row => isUnreachable(row) ? html`<${State} is="unreachable" />`
      : html`<${State} is=${row.state}>${{ complete: 'complete', partial: 'partial', metadata: 'metadata only' }[row.state]}<//>
      ${row.excluded ? html`<div class="quiet">excluded by the regions policy</div>`
        : row.no_replica_reason && html`<div class="quiet">${row.no_replica_reason}</div>`}`],
    ['Stored', row => html`<${Bar} part=${row.bytes_held} of=${row.bytes_total} what="Replication progress for ${row.name}" />
      ${' '}${bytes(row.bytes_held)} of ${bytes(row.bytes_total)}`],
    ['Replicas', row => `${row.counted} of ${row.blobs_total} blobs`],
  ];
  const isShort = row => canReplicate && !row.excluded && row.counted < row.blobs_total;
  if (live.data?.regions.some(isShort)) {
    columns.push(['Actions', row => isShort(row) && html`<${Bring} name=${name} region=${row.name} done=${live.again} />`]);
  }
  return html`<section><h2>Replication status</h2>
    <${Answer} of=${live} what="replication status">${told => {
      const there = told.regions.filter(region => region.state === 'complete').map(region => region.name);
      const permitted = told.regions.filter(region => !region.excluded).map(region => region.name);
      return html`<p>${there.length === told.regions.length ? 'Stored in all regions.'
        : there.length && permitted.every(region => there.includes(region)) ? 'Stored in all regions that the regions policy allows.'
        : there.length ? `Stored in ${list(there)}. Other regions fetch the image when it is pulled.`
          : 'No region has the complete image.'}</p>
        ${told.absent_platforms && html`<p>No region has <strong>${list(told.absent_platforms)}</strong>. A pull for such a platform fails unless an upstream has it.</p>`}
        ${told.in_use && html`<p>In use in <strong>${clusterNames(told.in_use)}</strong>, so it is not deleted automatically.</p>`}
        <${Table} of="Replication status of ${name}" columns=${columns} rows=${told.regions} id=${row => row.name} />
        ${permitted.length > 0 && html`<${Command} text=${sh`roadstead image wait ${name} --regions ${permitted.join()}`}>Wait for replication in a script:<//>`}`;
    }}<//></section>`;
}

const Bring = ({ name, region, done }) => html`<${Action} label="Replicate …" title="Replicate ${name} to ${region}" done=${done}
  command=${sh`roadstead image pin ${name} --regions ${region}`}
  run=${() => call('POST', '/pins', { image: name, regions: [region] }).then(() => null)}>
  <p>${region} fetches any missing blobs and stores them as replicas. Progress is shown on this page.</p><//>`;

function Parts({ told }) {
  const parts = told.manifest.manifests ?? [];
  const columns = [
    ['Platform', part => html`<a href="#/image/${told.repository}@${part.digest}">${platform(part.platform) ?? part.artifactType ?? 'manifest'}</a>`],
    ['Manifest size', part => bytes(part.size), 'number'],
    ['Digest', part => html`<code>${short(part.digest)}</code>`],
  ];
  return html`<h2>Platforms</h2><${Table} of="Platforms" columns=${columns} rows=${parts} id=${part => part.digest} />`;
}

/// Each layer with the step that made it, where the config says.
function Layers({ told }) {
  const steps = readConfig(told.config).history.filter(step => !step.isEmpty);
  const layers = (told.manifest.layers ?? []).map((layer, at) => ({ ...layer, at, step: steps[at]?.command }));
  const columns = [
    ['Layer', layer => layer.at + 1],
    ['Size', layer => bytes(layer.size), 'number'],
    ['Created by', layer => html`<code class="step">${layer.step ?? layer.annotations?.['org.opencontainers.image.title'] ?? '–'}</code>`],
    ['Digest', layer => html`<code>${short(layer.digest)}</code>`],
  ];
  return html`<h2>Layers</h2>${layers.length
    ? html`<${Table} of="Layers" columns=${columns} rows=${layers} id=${layer => layer.at} />`
    : html`<p>No layers.</p>`}`;
}

function Config({ told }) {
  if (told.config_error) return html`<h2>Configuration</h2><p class="warning">Failed to load the configuration: ${told.config_error}</p>`;
  if (!told.config) return null;
  const config = readConfig(told.config);
  const facts = [
    ['Platform', config.platform], ['Created', config.created && html`<${Time} at=${Date.parse(config.created)} />`],
    ['Command', config.command], ['User', config.user], ['Working directory', config.workingDir],
    ['Ports', config.ports.join(', ')], ['Environment', config.env.join('\n')],
    ['Labels', config.labels.map(pair => pair.join('=')).join('\n')],
  ].filter(([, fact]) => fact);
  return html`<h2>Configuration</h2><dl class="facts wide">${facts.map(([what, fact]) => html`
    <div><dt>${what}</dt><dd class="lines">${fact}</dd></div>`)}</dl>
    <details><summary>History: ${counted(config.history.length, 'step')}</summary><ol>
      ${config.history.map(step => html`<li><code>${step.command ?? step.comment ?? '–'}</code></li>`)}</ol></details>`;
}

/** Returns the platform names of an image's manifests, by digest. */
const platformNames = ({ digest, manifest: { manifests }, config }) => Object.fromEntries([
  [digest, manifests ? 'Multi-platform index' : platform(config)], ...(manifests ?? []).map(part => [part.digest, platform(part.platform)])]);

function Actions({ image, tag, attachment, me, onDeleted, reload }) {
  const { repository, digest, allowed, badges } = image;
  const canDelete = allowed.delete && !badges?.immutable && !badges?.held;
  const done = deletion => onDeleted(deletion, allowed);
  return html`<${Menu} of="this ${attachment?.kind ?? 'image'}">
    ${mayPromote(me) && !attachment && html`<${Promote} repository=${repository} digest=${digest} tag=${tag} done=${reload} />`}
    ${canDelete && tag && html`<${Delete} label="Delete tag …" name="${repository}:${tag}" kind=${attachment?.kind} done=${done} />`}
    ${canDelete && html`<${Delete} label="Delete ${attachment?.kind ?? 'image'} …" name="${repository}@${digest}" kind=${attachment?.kind} done=${done} />`}
    ${!attachment && me.administers.includes('*') && html`<${BlockImage} digest=${digest} done=${reload} />`}
    ${!attachment && html`<${Hold} repository=${repository} digest=${digest} me=${me} done=${reload} />`}<//>`;
}

export default function ImagePage({ rest: name, me, status }) {
  const contents = useLive(`/contents/${named(name)}`);
  // The deleted image is not requested again, because its 404 would be shown after an undo.
  const { notice, isDeleted, onDeleted } = useDeletion(() => isDeleted && contents.again());
  // Deleting an attachment leaves the image on the page, so it has its own notice.
  const attached = useDeletion(contents.again);
  const repository = name.split(/[:@]/)[0];
  const access = useLive(`/repositories/${named(repository)}?limit=1`);
  const tag = name.includes('@') ? undefined : name.split(':')[1];
  const attachment = contents.data && attachmentOf(contents.data.manifest, tag);
  return html`<p><a href="#/images/${repository}">← ${repository}</a></p>
    <div class="title"><h1>${shortened(name)}</h1>${!isDeleted && contents.data && html`
      <${Actions} image=${contents.data} tag=${tag} attachment=${attachment} me=${me} onDeleted=${onDeleted} reload=${contents.again} />`}</div>${notice}
    ${!isDeleted && html`<${Answer} of=${contents} what=${name}>${told => html`
      ${access.data && html`<${Visibility} page=${access.data} />`}
      ${isChart(told.manifest) ? html`<${HelmCommands} repository=${repository} digest=${told.digest} tag=${tag} />`
        : !attachment && html`<${Pull} name=${name} me=${me} />`}
      <p class="quiet"><code class="step">${told.digest}</code></p>
      ${attachment ? html`<p><${AttachedTo} repository=${repository} attachment=${attachment} /></p>`
        : html`<${ImageFacts} badges=${told.badges} pulledAt=${told.pulled_at_ms} />`}
      <${Where} name=${name} status=${status} canReplicate=${told.allowed.replicate} />
      ${told.manifest.manifests ? html`<${Parts} told=${told} />` : html`<${Layers} told=${told} /><${Config} told=${told} />`}
      <${Findings} key=${contents.at} repository=${repository} digest=${told.digest} platforms=${platformNames(told)} isAttachment=${Boolean(attachment)} />
      <${Attachments} key="attachments ${contents.at}" image=${told} onDeleted=${deletion => attached.onDeleted(deletion, told.allowed)} />${attached.notice}
      ${!attachment && html`<${Pulls} repository=${repository} digest=${told.digest} me=${me} />`}
      ${tag && html`<${History} name=${name} canRollBack=${told.allowed.roll_back && !told.badges?.immutable} done=${contents.again} />`}`}<//>`}`;
}
