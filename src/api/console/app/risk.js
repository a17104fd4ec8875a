// The Risk page: the pulls and pushes that fail now, and those that would fail without a region.

import { html } from './vendor/preact-htm.js';
import { param, setParams } from './address.js';
import { named, useLive } from './api.js';
import { Impact, TagList } from './impact.js';
import { FailoverPaths, InUseAtRisk } from './in-use.js';
import { describeArbiter, describeTagsAtRisk, secondReplica } from './region-state.js';
import { Answer, Command } from './ui.js';
import { bytes, counted, duration, list, sh } from './words.js';

function Repair({ status }) {
  if (!status || status.isOutdated) return null;
  const { repair, under_replicated_blobs: short } = status;
  const unreachable = status.regions.filter(region => region.state === 'unreachable').map(region => region.name);
  const sole = status.regions.reduce((sum, region) => sum + region.sole_copies, 0);
  if (!short && unreachable.length) return html`<p>Any replicas in ${list(unreachable)} are unreachable.</p>`;
  const failing = status.regions.filter(region => region.object_storage?.read.state === 'failing' || region.nodes.some(node => node.stalled_volumes?.length));
  if (!short && failing.length) return html`<p>The storage of ${list(failing.map(region => region.name))} is failing, so its replicas may be unreadable.</p>`;
  if (!short && sole) return html`<p>All blobs have the replicas that their policies require, but ${counted(sole, 'blob')} ${sole === 1 ? 'has' : 'have'} only one.</p>`;
  if (!short && status.regions.every(region => !region.blobs_held)) return html`<p>No blobs are stored yet.</p>`;
  if (!short) return html`<p>All blobs are fully replicated.</p>`;
  return html`<p>${counted(short, 'blob')} ${short === 1 ? 'is' : 'are'} under-replicated.
    ${repair ? ` Replicating: ${counted(repair.blobs_left, 'blob')}, ${bytes(repair.bytes_left)}, ${
      repair.eta_seconds == null ? 'time remaining unknown' : `${duration(repair.eta_seconds)} left`}.`
      : ' Replication starts when a region can accept the replicas.'}</p>`;
}

/** Suggests the policy change that gives `repository` a second replica, if its policy is the reason that it has only one. */
function SecondReplica({ repository }) {
  const effective = useLive(`/policies/${named(repository)}`, 10000).data?.effective;
  const changes = effective && secondReplica({ copies: String(effective.copies.value), regions: String(effective.regions.value) });
  if (!changes) return null;
  const isRestricted = changes.some(change => change.startsWith('regions='));
  return html`<${Command} text=${sh`roadstead policy set ${repository} ${changes}`}>${isRestricted
    ? `The policy of ${repository} allows only one region. If its images may be stored in another one, add that region:`
    : 'Store two replicas of a repository:'}<//>`;
}

function Loss({ of, now, hasSeveralRegions }) {
  const { lose, unpullable_tags: tags, unpullable_in_use: inUse, unavailable = [] } = of;
  const stopsPulls = of.blocked_tag_reads?.length || of.blocked_pulls || Object.values(of.consumers ?? {}).includes('none');
  const hasOutage = unavailable.length || now?.unpullable_tags.length || now?.incomplete_images || now?.awaited;
  return html`<section class="health ${of.unknown || tags.length || inUse || stopsPulls || hasOutage ? 'ill' : 'well'}" role="status">
    <h2>${of.unknown ? `The impact of losing ${lose} is unknown`
      : tags.length ? `${of.truncated ? 'More than ' : ''}${counted(tags.length, 'tag')} would become unavailable`
      : inUse ? 'Images in use would become unavailable' : stopsPulls ? `Some pulls would fail without ${lose}`
        : hasOutage ? `No further image would become unavailable without ${lose}` : `All images would remain available without ${lose}`}</h2>
    <p>${of.unknown ? `${lose} may have accepted pushes that this node has not seen. For a complete report, open the console of ${lose}.`
      : of.single_copy_blobs ? `${lose} holds the only replica of ${counted(of.single_copy_blobs, 'blob')} (${bytes(of.single_copy_bytes)}).`
      : `No blob has its only replica in ${lose}.`}</p>
    ${unavailable.length > 0 && html`<p>Already unavailable: ${unavailable.join(', ')}. Tags that only those regions store are listed under them.</p>`}</section>
    <${Impact} when="without ${lose}" of=${{ ...of, unpullable_tags: [], unpullable_in_use: null }} />
    ${tags.length > 0 && html`<h2>Tags at risk in ${lose}</h2>
      <${TagList} tags=${tags} of="Tags at risk" pager="page" />
      ${!unavailable.length && hasSeveralRegions && html`<${SecondReplica} repository=${tags[0].split(':')[0]} />`}
      <p class="quiet">${hasSeveralRegions ? 'To protect a single image, open it and replicate it to another region that its policy allows.'
        : 'To protect these images, add a region.'}</p>`}
    <${Command} text=${sh`roadstead risk --lose ${lose}`}>CLI equivalent:<//>`;
}

export default function RiskPage({ status, rest }) {
  const live = useLive('/risk', 10000);
  const chosen = param('lose') || rest;
  return html`<h1>Risk</h1><${Repair} status=${status} />
    <${Answer} of=${live} what="risk report">${({ regions, now, shared_stores: stores = [], unmet_pushes: unmet }) => {
      const worst = [...regions].sort((a, b) => Number(b.unknown ?? false) - Number(a.unknown ?? false)
        || b.unpullable_tags.length - a.unpullable_tags.length)[0];
      const of = regions.find(region => region.lose === chosen) ?? worst;
      if (!of) return html`<p>No region stores images.</p>`;
      return html`${of.staleness_ms != null && html`<p class="warning">This region has had no contact with the leader for
          ${' '}${duration(of.staleness_ms / 1000)}, so the results may be stale.</p>`}
        ${chosen && chosen !== of.lose && html`<p class="warning response">No region named ${chosen} stores images, so this page shows ${of.lose}.</p>`}
        ${now?.arbiter && html`<p>${describeArbiter(now.arbiter)}</p>`}
        <${Impact} when="now" of=${now} pager="now-page" /><fieldset class="choice"><legend>Impact of losing a region</legend>${regions.map(region => html`
        <label><input type="radio" name="region" checked=${region === of} onChange=${() => setParams({ lose: region.lose, page: '' })} />
          <strong>${region.lose}</strong> <span>${describeTagsAtRisk(region)}</span></label>`)}</fieldset>
        <${Loss} of=${of} now=${now} hasSeveralRegions=${status?.regions.filter(({ role }) => role !== 'witness').length !== 1} />
        <${InUseAtRisk} region=${of.lose} found=${of.unpullable_in_use} />
        ${stores.map((loss, index) => html`<h2>Shared store of ${loss.regions.join(', ')}</h2><p>${loss.store}</p><${Impact} when="without that store" of=${loss} pager="store-${index + 1}-page" />`)}
        ${unmet.length > 0 && html`<h2>Under-replicated pushes</h2><p>These pushes were accepted while some regions were unreachable.</p>
          <ul>${unmet.map(push => html`<li><a href="#/image/${push.repository}@${push.digest}">${push.repository}</a>:
            ${' '}${counted(push.blobs_short, 'blob')}</li>`)}</ul>`}`;
    }}<//><${FailoverPaths} />`;
}
