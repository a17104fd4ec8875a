// The list of repositories, and the search for repositories and images.

import { html } from './vendor/preact-htm.js';
import { ChoiceField, SearchField, choice, param } from './address.js';
import { registryUrl } from './api.js';
import { LastPull } from './badges.js';
import { Pager, usePage } from './pager.js';
import { IMAGE_PAGES, ImageSearch, useSearchTerm } from './search.js';
import { Repository, visibilityBadge } from './tags.js';
import { Answer, Command, Loading, Table, Time } from './ui.js';
import { bytes, number, sh } from './words.js';

const PAGE_SIZE = 50;
const ORDERS = { name: 'Name', newest: 'Newest push', oldest: 'Oldest push' };

const COLUMNS = [
  ['Repository', row => html`<a href="#/images/${row.name}">${row.name}</a>
    ${row.description && html`<div class="quiet">${row.description}</div>`}`],
  ['Visibility', row => row.is_public !== undefined && visibilityBadge(row.is_public)],
  ['Last push', row => row.pushed_at_ms ? html`<${Time} at=${row.pushed_at_ms} />` : 'unknown'],
  ['Last pull', row => html`<${LastPull} at=${row.pulled_at_ms} />`],
  ['Tags', row => row.tag_count == null ? '–' : number(row.tag_count), 'number'],
  ['Size', row => bytes(row.bytes), 'number'],
];

function RepositoryList({ search, me }) {
  const sort = choice('sort', ORDERS);
  // A node of 0.8.0 rejects `sort`.
  const page = usePage(`/repositories?limit=${PAGE_SIZE}&search=${encodeURIComponent(search)}${sort === 'name' ? '' : `&sort=${sort}`}`);
  const empty = page.next ? html`<p>Not all repositories have been searched yet. Continue with the next page.</p>`
    : page.previous ? html`<p>There are no further repositories.</p>` : !search && html`<${First} me=${me} />`;
  return html`<${Answer} of=${page} what="repositories">${({ repositories }) => repositories.length
    ? html`<${Table} stacked of="Repositories" columns=${COLUMNS} rows=${repositories} id=${row => row.name} />` : empty}<//>
    <${Pager} page=${page} of="repositories" />`;
}

function Repositories({ me }) {
  const term = useSearchTerm(param('search'));
  // No repository's name contains a tag or a digest.
  const hasList = term && !/[:@]/.test(term.text);
  return html`<h1>Repositories</h1>
    <form class="row" role="search" onSubmit=${event => event.preventDefault()}>
      <${SearchField} label="Search by name, reference, digest or CVE" name="search" pager=${['page', IMAGE_PAGES]}
        placeholder="web:v1.4 or CVE-2021-44228" />
      ${hasList && html`<${ChoiceField} label="Sort repositories by" name="sort" choices=${ORDERS} />`}</form>
    ${term?.host && html`<p class="quiet">The search ignores the host name <span class="response">${term.host}</span>.</p>`}
    ${hasList && html`<${RepositoryList} search=${term.text} me=${me} />`}
    ${!term ? html`<${Loading} of="images" />`
      : term.text ? html`<${ImageSearch} text=${term.text} />` : html`<${Command} text="roadstead repo list">CLI equivalent:<//>`}`;
}

const First = ({ me }) => html`<section class="empty"><h2>No images yet</h2>
  <p>Push your first image:</p>
  ${me.kind && html`<${Command} text=${sh`docker login ${registryUrl.host}`} />`}
  <${Command} text=${sh`docker tag IMAGE ${registryUrl.host}/team/app:v1`} />
  <${Command} text=${sh`docker push ${registryUrl.host}/team/app:v1`} /></section>`;

export default ({ rest, me }) => rest ? html`<${Repository} name=${rest} me=${me} />` : html`<${Repositories} me=${me} />`;
