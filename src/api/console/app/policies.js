// What holds for which repositories, and setting it.

import { html, useState } from './vendor/preact-htm.js';
import { call, named, useLive } from './api.js';
import KEYS from './policy-keys.js';
import { RETENTION_KEYS, Retention } from './retention.js';
import { Action, Answer, Command, Table, withCode } from './ui.js';
import { shellWord } from './words.js';

// Retention rules have their own editor, which previews their deletions.
const plainKeys = values => Object.keys(values).filter(key => !RETENTION_KEYS.includes(key));
const words = values => Object.entries(values).map(([key, value]) => `${key}=${value}`).join(' ');

function Holds() {
  const [of, setOf] = useState('');
  const live = useLive(of && `/policies/${named(of)}`);
  const ask = event => {
    event.preventDefault();
    setOf(new FormData(event.target).get('of').trim());
  };
  return html`<h2>Effective policy</h2>
    <form class="row" onSubmit=${ask}><label>Repository or prefix<input name="of" required placeholder="team/app" /></label><button>Show</button></form>
    ${of && html`<${Answer} of=${live} what=${of}>${told => html`<${Table} of="Effective policy for ${of}" rows=${Object.entries(told.effective)} columns=${[
      ['Key', ([key]) => key], ['Value', ([, { value }]) => String(value)], ['Set by', ([, { from }]) => from ?? 'default'],
      ['Description', ([key]) => KEYS[key]?.[1]]]} />`}<//>`}`;
}

const Change = ({ done, prefix }) => html`<${Action} label="Set policy …" title="Set policy" done=${done}
  command=${it => `roadstead policy set ${shellWord(it.prefix || 'PREFIX')} ${shellWord(`${it.key}=${it.value || 'VALUE'}`)}`}
  run=${it => call('PUT', `/policies/${named(it.prefix)}`, { [it.key]: it.value }).then(told => told.warnings.length
    ? html`${told.warnings.map(warning => html`<p class="warning">${withCode(warning)}</p>`)}` : null)}>${({ key = 'ack' }) => html`
  <label>Repository prefix (* for all)<input name="prefix" required value=${prefix} /></label>
  <label>Key<select name="key">${plainKeys(KEYS).map(key => html`<option>${key}</option>`)}</select></label>
  <p class="quiet">${KEYS[key][1]}</p>
  <label>Value: ${KEYS[key][0]}<input name="value" required /></label>`}<//>`;

const Unset = ({ policy: { prefix, set }, done }) => html`<${Action} label="Unset …" title="Unset a policy for ${prefix}" done=${done}
  command=${({ key }) => `roadstead policy unset ${shellWord(prefix)} ${key ?? 'KEY'}`}
  run=${({ key }) => call('DELETE', `/policies/${named(prefix)}?key=${key}`).then(() => null)}>
  <label>Key<select name="key">${plainKeys(set).map(key => html`<option>${key}</option>`)}</select></label><//>`;

export default function PoliciesPage({ isAdmin, me, rest }) {
  const live = useLive('/policies', 10000);
  const columns = done => [['Prefix', row => html`<a href="#/policies/${named(row.prefix)}">${row.prefix}</a>`],
    ['Settings', row => html`<code>${words(row.set)}</code>`, 'wrap'],
    ...(isAdmin ? [['Actions', row => plainKeys(row.set).length > 0 && html`<${Unset} policy=${row} done=${done} />`]] : [])];
  return html`<div class="title"><h1>Policies</h1>${isAdmin && html`<${Change} done=${live.again} />`}</div>
    <p>If several matching prefixes set the same key, the longest prefix takes precedence.</p>
    <${Answer} of=${live} what="policies">${told => html`
      <p>Defaults: <code>${words(told.defaults)}</code></p>
      ${told.policies.length ? html`<${Table} of="Policies" columns=${columns(live.again)} rows=${told.policies} id=${row => row.prefix} />`
        : html`<p class="quiet">${isAdmin ? 'No policies yet.' : 'No policies are set on prefixes that you administer.'}</p>`}`}<//>
    <${Retention} prefix=${rest} me=${me} done=${live.again} />
    <${Holds} /><${Command} text="roadstead policy show">CLI equivalent:<//>`;
}
