// What holds for which repositories, and setting it.

import { html, useEffect, useRef } from './vendor/preact-htm.js';
import { param, setParams } from './address.js';
import { named, useLive } from './api.js';
import { Blocks } from './blocks.js';
import { Action } from './dialog.js';
import KEYS from './policy-keys.js';
import { policyChange } from './policy-preview.js';
import { hasControl, readValue, valueFields, valueLabel } from './policy-value.js';
import { RETENTION_KEYS, Retention, ownPrefixes } from './retention.js';
import { Answer, Command, Table } from './ui.js';
import { sh } from './words.js';

// Retention rules have their own editor, which previews their deletions.
const plainKeys = values => Object.keys(values).filter(key => !RETENTION_KEYS.includes(key));
const words = values => Object.entries(values).map(([key, value]) => `${key}=${valueLabel(key, value)}`).join(' ');

const Unfreeze = ({ prefix, done }) => html`<${Action} label="Unfreeze …" title="Unfreeze ${prefix === '*' ? 'all repositories' : prefix}" done=${done}
  ...${policyChange(() => ({ prefix, key: 'frozen' }))}><p>Pushes and deletions are accepted again, unless another freeze covers the repository.</p><//>`;

function Effective({ of, live, done }) {
  const field = useRef();
  // Back and Forward change the address under a field that has been edited.
  useEffect(() => void (field.current.value = of), [of]);
  // A link to an effective policy leads here, below the other sections.
  const isSought = useRef(Boolean(of));
  useEffect(() => {
    if (!isSought.current || !live.data) return;
    isSought.current = false;
    field.current.form.previousElementSibling.scrollIntoView();
  }, [live.data]);
  const ask = event => {
    event.preventDefault();
    setParams({ effective: new FormData(event.target).get('of').trim() }, true);
  };
  const view = ({ effective, editable_keys: editable }) => html`
    ${effective.frozen.from && html`<p><span class="badge">Frozen</span> The freeze of ${effective.frozen.from} refuses pushes and deletions.${' '}
      ${editable.includes('frozen') ? html`<${Unfreeze} key=${effective.frozen.from} prefix=${effective.frozen.from} done=${done} />`
        : 'A registry administrator can lift it.'}</p>`}
    <${Table} stacked of="Effective policy for ${of}" rows=${Object.entries(effective)} columns=${[
      ['Key', ([key]) => key], ['Value', ([key, { value }]) => html`<code class="response">${valueLabel(key, value)}</code>`],
      ['Set by', ([, { from }]) => from ?? 'default'], ['Description', ([key]) => KEYS[key]?.[1], 'wrap']]} />
    <${Command} text=${sh`roadstead policy show ${of}`}>CLI equivalent:<//>`;
  return html`<h2>Effective policy</h2>
    <form class="row" onSubmit=${ask}><label>Repository or prefix<input name="of" required defaultValue=${of} placeholder="team/app"
      ref=${field} autocapitalize="off" /></label><button>Show</button></form>
    ${of && html`<${Answer} of=${live} what=${of}>${view}<//>`}`;
}

function Change({ keys, prefix, done }) {
  const proposal = ({ prefix = '', key = keys[0], ...fields }) => ({ prefix: prefix.trim(), key, value: readValue(key, fields) });
  const form = fields => {
    const { key } = proposal(fields), [values, description] = KEYS[key];
    return html`<label>Repository prefix${!prefix && ' (* for all)'}<input name="prefix" required pattern=".*\\S.*" defaultValue=${prefix} autocapitalize="off" /></label>
      <label>Key<select name="key">${keys.map(key => html`<option>${key}</option>`)}</select></label>
      <p class="quiet">${description}</p>
      ${valueFields({ key, label: hasControl(key) ? 'Value' : `Value: ${values}`, fields })}`;
  };
  return html`<${Action} label="Set policy …" done=${done} ...${policyChange(proposal)}>${form}<//>`;
}

const Unset = ({ policy: { prefix, set }, keys, done }) => html`<${Action} label="Unset …" title="Unset a policy for ${prefix}" subject=${set} done=${done}
  ...${policyChange(({ key = keys[0] }) => ({ prefix, key }))}>
  <label>Key<select name="key">${keys.map(key => html`<option key=${key}>${key}</option>`)}</select></label><//>`;

export default function PoliciesPage({ isAdmin, me, rest }) {
  const live = useLive('/policies', 10000);
  const queried = param('effective'), effective = useLive(queried && `/policies/${named(queried)}`, 10000);
  const done = () => [live, effective].forEach(({ again }) => again());
  const own = ownPrefixes(me);
  const editableKeys = values => plainKeys(values).filter(key => isAdmin || key === 'visibility');
  const actions = policy => {
    const keys = editableKeys(policy.set).filter(key => key !== 'frozen');
    return html`${isAdmin && policy.set.frozen && html`<${Unfreeze} prefix=${policy.prefix} done=${done} />`}${' '}
      ${keys.length > 0 && html`<${Unset} policy=${policy} keys=${keys} done=${done} />`}`;
  };
  const columns = [['Prefix', row => html`<a href="#/policies/${named(row.prefix)}">${row.prefix}</a>`],
    ['Settings', row => html`<code>${words(row.set)}</code>`, 'wrap'],
    ['Actions', actions]];
  return html`<div class="title"><h1>Policies</h1>
      ${own.length > 0 && html`<${Change} keys=${editableKeys(KEYS)} prefix=${isAdmin ? '' : rest || own[0]} done=${done} />`}</div>
    <p>If several matching prefixes set the same key, the longest prefix takes precedence.</p>
    <${Answer} of=${live} what="policies">${told => html`
      ${told.policies.length ? html`<${Table} stacked of="Policies" columns=${columns} rows=${told.policies} id=${row => row.prefix} />`
        : html`<p class="quiet">${isAdmin ? 'No policies yet.' : 'No policies are set on prefixes that you administer.'}</p>`}`}<//>
    <${Retention} prefix=${rest} me=${me} done=${done} />
    ${isAdmin && html`<${Blocks} />`}
    <${Effective} of=${queried} live=${effective} done=${done} />
    ${live.data && html`<h2>Keys and defaults</h2><${Table} stacked of="Keys and defaults" rows=${Object.entries(live.data.defaults)} columns=${[
      ['Key', ([key]) => key], ['Default', entry => html`<code>${valueLabel(...entry)}</code>`], ['Description', ([key]) => KEYS[key]?.[1], 'wrap']]} />`}
    <${Command} text="roadstead policy show">CLI equivalent:<//>`;
}
