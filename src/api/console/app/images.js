// The list of repositories.

import { html, useEffect, useState } from './vendor/preact-htm.js';
import { call, registryUrl, useLive } from './api.js';
import { LastPull } from './badges.js';
import { ImageSearch } from './search.js';
import { Repository, useDebounced, visibilityBadge } from './tags.js';
import { Answer, Command, Table, Time } from './ui.js';
import { bytes, number, sh } from './words.js';

const PAGE = 50;

/// Pages of a list, one after the other, as they are asked for.
function usePages(path, key) {
  const first = useLive(path);
  const [more, setMore] = useState({ rows: [] });
  useEffect(() => setMore({ rows: [] }), [path]);
  const last = more.path === path ? more.last : first.data?.last;
  const next = async () => {
    try {
      const page = await call('GET', `${path}&last=${encodeURIComponent(last)}`);
      setMore(before => ({ path, last: page.last, rows: [...before.rows, ...page[key]] }));
    } catch (problem) {
      setMore(before => ({ ...before, problem }));
    }
  };
  return { ...first, rows: [...(first.data?.[key] ?? []), ...more.rows], last, next, problem: first.problem ?? more.problem };
}

const More = ({ of }) => of.last && html`<button onClick=${of.next}>Show more</button>`;

function Repositories({ me }) {
  const [typed, setTyped] = useState('');
  const search = useDebounced(typed.trim());
  const found = usePages(`/repositories?limit=${PAGE}&search=${encodeURIComponent(search)}`, 'repositories');
  const columns = [
    ['Repository', row => html`<a href="#/images/${row.name}">${row.name}</a>
      ${row.description && html`<div class="quiet">${row.description}</div>`}`],
    ['Visibility', row => row.is_public !== undefined && visibilityBadge(row.is_public)],
    ['Last push', row => row.pushed_at_ms ? html`<${Time} at=${row.pushed_at_ms} />` : 'unknown'],
    ['Last pull', row => html`<${LastPull} at=${row.pulled_at_ms} />`],
    ['Tags', row => row.tag_count == null ? '–' : number(row.tag_count), 'number'],
    ['Size', row => bytes(row.bytes), 'number'],
  ];
  return html`<h1>Repositories</h1>
    <form role="search" onSubmit=${event => event.preventDefault()}><label>Search by repository, tag, digest or CVE
      <input type="search" value=${typed} onInput=${event => setTyped(event.target.value)} placeholder="web:v1.4, sha256:4f2a or CVE-2021-44228" /></label></form>
    <${Answer} of=${found} what="repositories">${() => found.rows.length
      ? html`<${Table} stacked of="Repositories" columns=${columns} rows=${found.rows} id=${row => row.name} /><${More} of=${found} />`
      : !search && html`<${First} me=${me} />`}<//>
    ${search ? html`<${ImageSearch} text=${search} />` : html`<${Command} text="roadstead repo list">CLI equivalent:<//>`}`;
}

const First = ({ me }) => html`<section class="empty"><h2>No images yet</h2>
  <p>Push your first image:</p>
  ${me.kind && html`<${Command} text=${sh`docker login ${registryUrl.host}`} />`}
  <${Command} text=${sh`docker tag IMAGE ${registryUrl.host}/team/app:v1`} />
  <${Command} text=${sh`docker push ${registryUrl.host}/team/app:v1`} /></section>`;

export default ({ rest, me }) => rest ? html`<${Repository} name=${rest} me=${me} />` : html`<${Repositories} me=${me} />`;
