// Who is told what happens to images, and how far each was told.

import { html } from './vendor/preact-htm.js';
import { ONLY_NEW, call, named, useLive } from './api.js';
import { Action } from './dialog.js';
import { Answer, Command, Table, Time } from './ui.js';
import { counted, option, sh } from './words.js';

const KINDS = { push: 'Image pushed', delete: 'Image deleted', whole: 'Image replicated to a region', pullable: 'Image passed the pull policies' };
const DEFAULT_KINDS = ['push', 'delete', 'whole'];

const chosen = it => Object.keys(KINDS).filter(kind => it[kind]);

const Add = ({ done }) => html`<${Action} label="Add webhook …" title="Add webhook" done=${done}
  command=${it => sh`roadstead webhook add ${it.name || 'NAME'} ${it.url || 'URL'} --format ${it.format || 'harbor'} ${[
    ...option('--prefix', it.prefix), ...option('--events', chosen(it).join()),
    ...option('--secret-stdin', Boolean(it.secret)), ...option('--authorization-stdin', Boolean(it.authorization))]}`}
  run=${it => call('PUT', `/webhooks/${named(it.name)}`, { url: it.url, format: it.format, prefix: it.prefix || '*', secret: it.secret || undefined,
    authorization: it.authorization || undefined, events: chosen(it) }, ONLY_NEW).then(() => null)}>
  <label>Name<input name="name" required placeholder="ci" /></label>
  <label>Endpoint URL<input name="url" type="url" required placeholder="https://hooks.example.com/registry" /></label>
  <label>Payload format<select name="format"><option value="harbor">Harbor (Flux, Argo CD, Kargo)</option>
    <option value="distribution">Distribution (registry:2)</option><option value="cloudevents">CloudEvents</option></select></label>
  <label>Repository prefix (leave empty for all)<input name="prefix" placeholder="team" /></label>
  <fieldset class="choice"><legend>Events</legend>${Object.entries(KINDS).map(([kind, words]) => html`
    <label><input type="checkbox" name=${kind} defaultChecked=${kind === 'push' || kind === 'delete'} /> ${words}</label>`)}</fieldset>
  <label>Signing secret (optional)<input name="secret" type="password" autocomplete="new-password" /></label>
  <label>Authorization header (required by Flux and Kargo)<input name="authorization" type="password" autocomplete="new-password" /></label><//>`;

const deliver = path => call('POST', path).then(({ status, response, error }) => error
  ? html`<p class="warning response">Delivery failed: ${error}</p>`
  : html`<p>The endpoint accepted the event with HTTP ${status}.</p>${response && html`<p class="response"><code>${response}</code></p>`}`);

const Test = ({ row: { name } }) => html`<${Action} label="Test" title="Send a test event to ${name}" command=${sh`roadstead webhook test ${name}`}
  run=${() => deliver(`/webhooks/${named(name)}/test`)}>
  <p>Sends a push event for <code>roadstead-test/webhook-test:test</code>. Other deliveries are not affected.</p><//>`;

function Rejected({ name }) {
  const live = useLive(`/webhooks/${named(name)}/rejected`, 5000);
  const columns = [
    ['Event', row => row.number], ['Type', row => KINDS[row.kind] ?? row.kind],
    ['Image', row => html`<code>${row.repository}${row.tag ? `:${row.tag}` : `@${row.digest}`}</code>`],
    ['Rejected', row => html`<${Time} at=${row.rejected_at_ms} />`], ['Response', row => html`<p class="response">${row.response}</p>`],
    ['Actions', row => html`<${Action} label="Replay …" title="Replay event ${row.number} to ${name}" done=${live.again}
      command=${sh`roadstead webhook replay ${name} --event ${row.number}`} run=${() => deliver(`/webhooks/${named(name)}/replay/${row.number}`)}>
      <p>Sends only this event. If the endpoint accepts it, the event leaves this list.</p><//>`],
  ];
  return html`<h2>Events rejected by ${name}</h2>
    <${Answer} of=${live} what="rejected events">${({ events }) => html`
      <${Table} of="Events rejected by ${name}" columns=${columns} rows=${events} id=${row => row.number} />`}<//>`;
}

const Replay = ({ row: { name }, told, done }) => html`<${Action} label="Replay …" title="Replay events to ${name}" done=${done}
  command=${it => sh`roadstead webhook replay ${name} --from ${it.from || told.first_event}`}
  run=${it => call('POST', `/webhooks/${named(name)}/replay`, { from: Number(it.from) }).then(() => null)}>
  <label>From event<input name="from" type="number" required min=${told.first_event} max=${told.next_event} defaultValue=${told.first_event} /></label><//>`;

const Remove = ({ row: { name }, done }) => html`<${Action} label="Remove …" title="Remove webhook ${name}" done=${done}
  command=${sh`roadstead webhook remove ${name}`} run=${() => call('DELETE', `/webhooks/${named(name)}`).then(() => null)}>
  <p>Undelivered events are discarded.</p><//>`;

const State = ({ row: { name, trouble, next_event, is_paused }, told }) => trouble
  ? html`<p class="warning response">Delivery failed: ${trouble.answer}</p>${counted(trouble.tries, 'attempt', 'attempts')}, last attempt <${Time} at=${trouble.at_ms} />;
    ${' '}up to ${counted(told.next_event - next_event, 'event')} pending`
  : is_paused ? html`<p class="warning">Paused by a restore or recovery</p>Resume with <code>${sh`roadstead webhook resume ${name}`}</code>` : 'ok';

export default function WebhooksPage() {
  const live = useLive('/webhooks', 5000);
  const columns = told => [
    ['Name', row => row.name], ['Endpoint', row => html`<code>${row.url}</code>`, 'wrap'], ['Repositories', row => row.prefix === '*' ? 'all' : `${row.prefix}/`],
    ['Events', row => (row.events.length ? row.events : DEFAULT_KINDS).map(kind => KINDS[kind] ?? kind).join(', ')],
    ['Format', row => row.format], ['Status', row => html`<${State} row=${row} told=${told} />`, 'wrap'],
    ['Actions', row => html`<div class="buttons left"><${Test} row=${row} /><${Replay} row=${row} told=${told} done=${live.again} />
      <${Remove} row=${row} done=${live.again} /></div>`],
  ];
  return html`<div class="title"><h1>Webhooks</h1><${Add} done=${live.again} /></div>
    <p>Events are delivered in order and retried after failures, even if the sending region fails. An event that the endpoint rejects three times
      (HTTP 400, 413 or 422) is skipped and listed below.</p>
    <${Answer} of=${live} what="webhooks">${told => html`${told.webhooks.length
      ? html`<${Table} of="Webhooks" columns=${columns(told)} rows=${told.webhooks} id=${row => row.name} />`
      : html`<p class="quiet">No webhooks yet.</p>`}
      ${told.first_event < told.next_event && html`<p class="quiet">Events ${told.first_event} to ${told.next_event - 1} can be replayed.</p>`}
      ${told.webhooks.filter(row => row.rejected_events).map(row => html`<${Rejected} key=${row.name} name=${row.name} />`)}`}<//>
    <${Command} text="roadstead webhook list">CLI equivalent:<//>`;
}
