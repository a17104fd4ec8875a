// One image: how to pull it, which regions have it, and what it is made of.

import { html, useReducer } from './vendor/preact-htm.js';
import { call, named, useLive } from './api.js';
import { AttachedTo, Attachments, attachmentOf } from './attachments.js';
import { ImageFacts } from './badges.js';
import { BlockImage, ImageBlocks } from './blocks.js';
import { platform, readConfig } from './config.js';
import { Delete, useDeletion } from './deletion.js';
import { Action } from './dialog.js';
import { Findings } from './findings.js';
import { History } from './history.js';
import { Hold } from './holds.js';
import { clusterNames } from './in-use.js';
import { Menu } from './menu.js';
import { CachePin } from './pins.js';
import { Promote, mayPromote } from './promote.js';
import { PullCommand } from './pull-command.js';
import { Pulls } from './pulls.js';
import { Visibility } from './tags.js';
import { Answer, Bar, Command, State, Table, Time } from './ui.js';
import { bytes, counted, duration, list, sh, short, shortened } from './words.js';

const POLL_INTERVAL_MS = 10_000;

function Where({ name, canReplicate, status }) {
  const live = useLive(`/images/${named(name)}`, 2000);
  const isUnreachable = row => status?.regions.some(region => region.name === row.name && region.state === 'unreachable');
  const cannotRead = row => status?.regions.some(region => region.name === row.name && region.object_storage?.read.state === 'failing');
  const columns = [
    ['Region', row => html`<a href="#/regions/${row.name}">${row.name}</a>`],
    ['Status', row => isUnreachable(row) ? html`<${State} is="unreachable" />`
      : html`${row.unconfirmed && row.state === 'complete' ? html`<${State} is="partial">unconfirmed<//>`
        : html`<${State} is=${row.state}>${{ complete: 'complete', partial: 'partial', metadata: 'metadata only' }[row.state]}<//>`}
      ${cannotRead(row) && html`<div class="warning">cannot read its bucket, so pulls can fail</div>`}
      ${row.pending && html`<div class="quiet">replicating in the background</div>`}
      ${row.excluded ? html`<div class="quiet">excluded by the regions policy</div>`
        : row.no_replica_reason && html`<div class="quiet">${row.no_replica_reason}</div>`}`],
    ['Stored', row => html`<${Bar} part=${row.bytes_held} of=${row.bytes_total} what="Replication progress for ${row.name}" />
      ${' '}${bytes(row.bytes_held)} of ${bytes(row.bytes_total)}`],
    ['Replicas', row => `${row.counted} of ${row.blobs_total} blobs`],
  ];
  const isShort = row => canReplicate && !row.excluded && row.counted < row.blobs_total;
  if (live.data?.regions.some(isShort)) {
    columns.push(['Actions', row => isShort(row) && html`<${Replicate} name=${name} digest=${live.data.digest} region=${row.name} done=${live.again} />`]);
  }
  return html`<section><h2>Replication status</h2>
    <${Answer} of=${live} what="replication status">${told => {
      const there = told.regions.filter(region => region.state === 'complete' && !region.unconfirmed).map(region => region.name);
      const held = told.regions.reduce((sum, region) => sum + region.blobs_held, 0);
      const permitted = told.regions.filter(region => !region.excluded).map(region => region.name);
      return html`<p>${there.length === told.regions.length ? 'Stored in all regions.'
        : there.length && permitted.every(region => there.includes(region)) ? 'Stored in all regions that the regions policy allows.'
        : there.length ? `Stored in ${list(there)}. Other regions fetch the image when it is pulled.`
          : 'No region is known to have the complete image.'}</p>
        ${told.regions.some(region => held < region.blobs_total) && html`<p class="warning">No region has reported some of the blobs. A pull-through
          ${' '}cache reports them seconds after a pull, but any other image must be pushed again.</p>`}
        ${told.absent_platforms && html`<p>No region has <strong>${list(told.absent_platforms)}</strong>. A pull for such a platform fails unless an upstream has it.</p>`}
        ${told.in_use && html`<p>In use in <strong>${clusterNames(told.in_use)}</strong>, so it is not deleted automatically.</p>`}
        <${Table} stacked of="Replication status of ${name}" columns=${columns} rows=${told.regions} id=${row => row.name} />
        ${permitted.length > 0 && html`<${Command} text=${sh`roadstead image wait ${name} --regions ${permitted.join()}`}>Wait for replication in a script:<//>`}`;
    }}<//></section>`;
}

function Replicate({ name, digest, region, done }) {
  const run = async () => {
    const { regions: [started] } = await call('POST', '/pins', { image: `${name.split(/[:@]/)[0]}@${digest}`, regions: [region] });
    return html`<p>${started.blobs ? `Replication of ${counted(started.blobs, 'blob')} (${bytes(started.bytes)}) to ${region} has started. This page shows its progress.`
      : `${region} already has a replica of every blob.`}</p>`;
  };
  return html`<${Action} label="Replicate …" title="Replicate ${shortened(name)} to ${region}" subject=${digest} run=${run} done=${done}
    command=${sh`roadstead image pin ${name} --regions ${region}`}>
    <p>${region} fetches any missing blobs and stores them as replicas. They remain until the image is deleted.</p><//>`;
}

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
    ['Digest', layer => html`<div class="digest"><${Command} text=${layer.digest} /></div>
      <a href="#/images?search=${layer.digest}">Find images with this layer</a>`],
  ];
  return html`<h2>Layers</h2>${layers.length
    ? html`<${Table} stacked of="Layers" columns=${columns} rows=${layers} id=${layer => layer.at} />`
    : html`<p>No layers.</p>`}`;
}

function Config({ told }) {
  if (told.config_error) return html`<h2>Configuration</h2><p class="warning">Failed to load the configuration: ${told.config_error}</p>`;
  if (!told.config) return null;
  const config = readConfig(told.config);
  const facts = [
    ['Platform', config.platform], ['Created', Date.parse(config.created) > 0 && html`<${Time} at=${Date.parse(config.created)} />`],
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
  const { repository, digest, allowed, badges, blocks } = image;
  const canDelete = allowed.delete && !badges?.immutable && !badges?.held;
  const done = deletion => onDeleted(deletion, allowed);
  return html`<${Menu} of="this ${attachment?.kind ?? 'image'}">
    ${mayPromote(me) && !attachment && html`<${Promote} repository=${repository} digest=${digest} tag=${tag} done=${reload} />`}
    ${canDelete && tag && html`<${Delete} label="Delete tag …" name="${repository}:${tag}" kind=${attachment?.kind} done=${done} />`}
    ${canDelete && html`<${Delete} label="Delete ${attachment?.kind ?? 'image'} …" name="${repository}@${digest}" kind=${attachment?.kind} done=${done} />`}
    ${!attachment && me.administers.includes('*') && html`<${BlockImage} digest=${digest} block=${blocks?.find(block => block.digest === digest)} done=${reload} />`}
    ${!attachment && html`<${Hold} repository=${repository} digest=${digest} me=${me} done=${reload} />`}<//>`;
}

export default function ImagePage({ rest: name, me, status }) {
  // Counts the user's own changes, which the sections must show before their next poll.
  const [changes, countChange] = useReducer(count => count + 1, 0);
  const reload = () => {
    contents.again();
    countChange();
  };
  const { notice, isDeleted, onDeleted } = useDeletion(reload);
  // Deleting an attachment leaves the image on the page, so it has its own notice.
  const attached = useDeletion(reload);
  // The deleted image is not requested again, because its 404 would be shown after an undo.
  const live = useLive(!isDeleted && `/contents/${named(name)}`, POLL_INTERVAL_MS);
  const isMissing = live.problem?.status === 404, contents = isMissing ? { ...live, data: undefined } : live;
  const repository = name.split(/[:@]/)[0];
  const access = useLive(`/repositories/${named(repository)}?limit=1`);
  const tag = name.includes('@') ? undefined : name.split(':')[1];
  const attachment = contents.data && attachmentOf(contents.data.manifest, tag);
  return html`<p><a href="#/images/${repository}">← ${repository}</a></p>
    <div class="title"><h1>${shortened(name)}</h1>${contents.data && html`
      <${Actions} image=${contents.data} tag=${tag} attachment=${attachment} me=${me} onDeleted=${onDeleted} reload=${reload} />`}</div>${notice}
    ${!isDeleted && html`<${Answer} of=${contents} what=${name}>${told => html`
      ${told.staleness_ms != null && html`<p class="warning">This region has had no contact with the leader for
        ${' '}${duration(told.staleness_ms / 1000)}, so this page may be outdated.</p>`}
      <${ImageBlocks} digest=${told.digest} blocks=${told.blocks ?? []} done=${reload} />
      ${access.data && html`<${Visibility} page=${access.data} me=${me} />`}
      ${!attachment && html`<${PullCommand} image=${told} tag=${tag} hasAccounts=${Boolean(me.kind)} />`}
      <p class="quiet"><code class="step">${told.digest}</code></p>
      ${attachment ? html`<p><${AttachedTo} repository=${repository} attachment=${attachment} /></p>`
        : html`<${ImageFacts} badges=${told.badges} pulledAt=${told.pulled_at_ms} />`}
      ${tag && me.administers.includes('*') && html`<${CachePin} name=${name} />`}
      <${Where} name=${name} status=${status} canReplicate=${told.allowed.replicate} />
      ${told.manifest.manifests ? html`<${Parts} told=${told} />` : html`<${Layers} told=${told} /><${Config} told=${told} />`}
      <${Findings} key=${changes} repository=${repository} digest=${told.digest} platforms=${platformNames(told)} isAttachment=${Boolean(attachment)} />
      <${Attachments} key="attachments ${changes}" image=${told} onDeleted=${deletion => attached.onDeleted(deletion, told.allowed)} />${attached.notice}
      ${!attachment && html`<${Pulls} repository=${repository} digest=${told.digest} me=${me} />`}
      ${tag && html`<${History} name=${name} canRollBack=${told.allowed.roll_back && !told.badges?.immutable} done=${reload} />`}`}<//>`}
    ${isMissing && html`<p>If it was deleted, it may be in the <a href="#/images/${repository}">repository's recycle bin</a>.</p>`}`;
}
