// What a tag was, going back to that, and what two images differ in.

import { html, useState } from './vendor/preact-htm.js';
import { call, named, useLive } from './api.js';
import { readConfig } from './config.js';
import { Action } from './dialog.js';
import { Answer, Command, Table, Time } from './ui.js';
import { bytes, sh, short } from './words.js';

const WAYS = { push: 'pushed', delete: 'deleted', restore: 'restored', rollback: 'rolled back', expire: 'expired' };

const Back = ({ name, now, row, done }) => html`<${Action} label="Roll back …" title="Roll back ${name}" done=${done}
  command=${sh`roadstead tag rollback ${name} --to ${row.digest}`}
  run=${() => call('POST', '/restore', { name, to: row.digest, from: now.digest }).then(() => null)}>
  <p>The tag <strong>${name}</strong> will point to <code>${short(row.digest)}</code> in all regions.</p><//>`;

/// `name`: with a tag.
export function History({ name, canRollBack, done }) {
  const live = useLive(`/history/${named(name)}`);
  const [other, setOther] = useState();
  const changed = () => {
    live.again();
    done();
  };
  return html`<section><h2>Tag history</h2><${Answer} of=${live} what="tag history">${told => {
    const rows = told.moves.map((row, number) => ({ ...row, number }));
    const [now] = rows;
    const columns = [
      ['Time', row => row.at_ms ? html`<${Time} at=${row.at_ms} />` : 'unknown'],
      ['Event', row => `${WAYS[row.how] ?? row.how} by ${row.by || 'unknown'}${row.region ? ` in ${row.region}` : ''}`],
      ['Image', row => row.digest ? html`<code>${short(row.digest)}</code>${row.is_there ? '' : ' (deleted)'}` : '–'],
      ['Actions', row => row.number > 0 && row.is_there && row.digest !== now.digest && html`
        <button type="button" onClick=${() => setOther(row.digest)}>Compare</button>${' '}
        ${canRollBack && html`<${Back} name=${name} now=${now} row=${row} done=${changed} />`}`],
    ];
    return html`<${Table} of="History of ${name}" columns=${columns} rows=${rows} id=${row => row.number} />
      ${other && now.digest && html`<${Difference} repository=${told.repository} before=${other} now=${now.digest} />`}
      <${Command} text=${sh`roadstead tag history ${name}`}>CLI equivalent:<//>`;
  }}<//></section>`;
}

/// What a container gets of it, a line for each fact.
function facts(told) {
  const config = readConfig(told.config);
  const lines = { Created: config.created, Platform: config.platform, Command: config.command, User: config.user, 'Working directory': config.workingDir };
  for (const line of config.env) {
    const [name, ...value] = line.split('=');
    lines[`Environment ${name}`] = value.join('=');
  }
  for (const [name, value] of config.labels) lines[`Label ${name}`] = value;
  return lines;
}

function Difference({ repository, before, now }) {
  const [old, current] = [before, now].map(digest => useLive(`/contents/${named(`${repository}@${digest}`)}`));
  return html`<h3>Comparison</h3><${Answer} of=${old} what="previous image">${was => html`
    <${Answer} of=${current} what="current image">${is => html`<${Compared} was=${was} is=${is} />`}<//>`}<//>`;
}

function Compared({ was, is }) {
  const parts = told => told.manifest.layers ?? told.manifest.manifests ?? [];
  const all = new Map([...parts(was), ...parts(is)].map(part => [part.digest, part]));
  const has = told => new Set(parts(told).map(part => part.digest));
  const [then, here] = [has(was), has(is)];
  const layers = [...all.values()].map(part => ({ ...part, then: then.has(part.digest), here: here.has(part.digest) }));
  const size = told => parts(told).reduce((sum, part) => sum + part.size, 0);
  const [old, current] = [facts(was), facts(is)];
  const changed = [...new Set([...Object.keys(old), ...Object.keys(current)])].filter(name => old[name] !== current[name]);
  const word = part => part.then && part.here ? 'both' : part.here ? 'current only' : 'previous only';
  const columns = [
    [was.manifest.layers ? 'Layer' : 'Manifest', part => html`<code>${short(part.digest)}</code>`],
    ['Present in', word], ['Size', part => bytes(part.size), 'number'],
  ];
  const lines = [['Field', name => name], ['Previous', name => old[name] ?? '–'], ['Current', name => current[name] ?? '–']];
  return html`<p>Previous size: ${bytes(size(was))}. Current size: ${bytes(size(is))}.</p>
    <${Table} of="Layer comparison" columns=${columns} rows=${layers} id=${part => part.digest} />
    ${changed.length ? html`<${Table} of="Configuration changes" columns=${lines} rows=${changed} id=${name => name} />`
      : html`<p class="quiet">No configuration changes.</p>`}`;
}
