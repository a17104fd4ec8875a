// What holds for which repositories, and setting it.

import { html, useState } from './vendor/preact-htm.js';
import { named, useLive } from './api.js';
import { Blocks } from './blocks.js';
import { Action } from './dialog.js';
import KEYS from './policy-keys.js';
import { hasControl, readValue, valueFields, valueLabel } from './policy-value.js';
import { ACCESS_KEYS, RETENTION_KEYS, Retention, SIGNATURE_KEYS, ownPrefixes, policyCommand, savePolicy, usePreview } from './retention.js';
import { Answer, Command, Table } from './ui.js';

// Retention rules have their own editor, which previews their deletions.
const plainKeys = values => Object.keys(values).filter(key => !RETENTION_KEYS.includes(key));
const words = values => Object.entries(values).map(([key, value]) => `${key}=${valueLabel(key, value)}`).join(' ');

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
      ['Key', ([key]) => key], ['Value', ([key, { value }]) => valueLabel(key, value)], ['Set by', ([, { from }]) => from ?? 'default'],
      ['Description', ([key]) => KEYS[key]?.[1]]]} />`}<//>`}`;
}

// Changing `immutable` can expose tags to a retention rule. Unsetting `visibility=private` can expose repositories.
const needsPreview = ({ key, value }) => key === 'immutable' || SIGNATURE_KEYS.includes(key)
  || ACCESS_KEYS.includes(key) && !(key === 'visibility' && value === 'private');

function Change({ keys, prefix, done }) {
  const preview = usePreview();
  const proposal = ({ prefix = '', key = keys[0], ...fields }) => ({ prefix: prefix.trim() || 'PREFIX', key, value: readValue(key, fields) });
  const form = fields => {
    const { key, value } = proposal(fields), [values, description] = KEYS[key];
    return html`<label>Repository prefix${!prefix && ' (* for all)'}<input name="prefix" required defaultValue=${prefix} autocapitalize="off" /></label>
      <label>Key<select name="key">${keys.map(key => html`<option>${key}</option>`)}</select></label>
      <p class="quiet">${description}</p>
      ${valueFields({ key, label: hasControl(key) ? 'Value' : `Value: ${values}`, fields })}
      ${needsPreview({ key, value }) && value && preview.view(proposal(fields))}`;
  };
  const isReady = change => Boolean(change.value) && (!needsPreview(change) || preview.covers(change));
  return html`<${Action} label="Set policy …" title="Set policy" done=${done} opened=${preview.reset} ready=${fields => isReady(proposal(fields))}
    command=${fields => policyCommand({ ...proposal(fields), value: proposal(fields).value || 'VALUE' })} run=${fields => savePolicy(proposal(fields))}>${form}<//>`;
}

function Unset({ prefix, keys, done }) {
  const preview = usePreview();
  const proposal = ({ key = keys[0] }) => ({ prefix, key, value: '' });
  return html`<${Action} label="Unset …" title="Unset a policy for ${prefix}" done=${done} opened=${preview.reset}
    ready=${fields => !needsPreview(proposal(fields)) || preview.covers(proposal(fields))}
    command=${fields => policyCommand(proposal(fields))} run=${fields => savePolicy(proposal(fields))}>${fields => html`
    <label>Key<select name="key">${keys.map(key => html`<option key=${key}>${key}</option>`)}</select></label>
    ${needsPreview(proposal(fields)) && preview.view(proposal(fields))}`}<//>`;
}

export default function PoliciesPage({ isAdmin, me, rest }) {
  const live = useLive('/policies', 10000);
  const own = ownPrefixes(me);
  const editableKeys = values => plainKeys(values).filter(key => isAdmin || key === 'visibility');
  const columns = done => [['Prefix', row => html`<a href="#/policies/${named(row.prefix)}">${row.prefix}</a>`],
    ['Settings', row => html`<code>${words(row.set)}</code>`, 'wrap'],
    ['Actions', row => editableKeys(row.set).length > 0 && html`<${Unset} prefix=${row.prefix} keys=${editableKeys(row.set)} done=${done} />`]];
  return html`<div class="title"><h1>Policies</h1>
      ${own.length > 0 && html`<${Change} keys=${editableKeys(KEYS)} prefix=${isAdmin ? '' : rest || own[0]} done=${live.again} />`}</div>
    <p>If several matching prefixes set the same key, the longest prefix takes precedence.</p>
    <${Answer} of=${live} what="policies">${told => html`
      ${told.policies.length ? html`<${Table} stacked of="Policies" columns=${columns(live.again)} rows=${told.policies} id=${row => row.prefix} />`
        : html`<p class="quiet">${isAdmin ? 'No policies yet.' : 'No policies are set on prefixes that you administer.'}</p>`}`}<//>
    <${Retention} prefix=${rest} me=${me} done=${live.again} />
    ${isAdmin && html`<${Blocks} />`}
    <${Holds} />
    ${live.data && html`<h2>Keys and defaults</h2><${Table} stacked of="Keys and defaults" rows=${Object.entries(live.data.defaults)} columns=${[
      ['Key', ([key]) => key], ['Default', entry => html`<code>${valueLabel(...entry)}</code>`], ['Description', ([key]) => KEYS[key]?.[1], 'wrap']]} />`}
    <${Command} text="roadstead policy show">CLI equivalent:<//>`;
}
