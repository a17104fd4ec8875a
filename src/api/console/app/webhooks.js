// Lists webhooks with their last delivery, and adds, tests, replays and removes them.

import { html } from './vendor/preact-htm.js';
import { ONLY_NEW, call, useLive } from './api.js';
import { Action } from './dialog.js';
import { Answer, Command, Table, Time } from './ui.js';
import { counted, option, sh } from './words.js';

const KINDS = { push: 'Image pushed', delete: 'Image deleted', whole: 'Image replicated to a region', pullable: 'Image passed the pull policies' };
const DEFAULT_KINDS = ['push', 'delete', 'whole'];

const webhookPath = name => `/webhooks/${encodeURIComponent(name)}`;
const chosen = fields => Object.keys(KINDS).filter(kind => fields[kind]);
/** Accepts a prefix as the table shows it, with a slash at the end. */
const prefixOf = fields => (fields.prefix ?? '').trim().replace(/(.)\/$/, '$1');
const settings = ({ url, prefix, events, format }) => ({ url, prefix, events, format });

const Add = ({ done }) => html`<${Action} label="Add webhook …" title="Add webhook" done=${done} ready=${it => chosen(it).length > 0}
  command=${it => sh`roadstead webhook add ${it.name?.trim() || 'NAME'} ${it.url || 'URL'} --format ${it.format || 'harbor'} ${[
    ...option('--prefix', prefixOf(it)), ...option('--events', chosen(it).join()),
    ...option('--secret-stdin', Boolean(it.secret)), ...option('--authorization-stdin', Boolean(it.authorization))]}`}
  run=${it => call('PUT', webhookPath(it.name.trim()), { url: it.url, format: it.format, prefix: prefixOf(it) || '*',
    secret: it.secret || undefined, authorization: it.authorization || undefined, events: chosen(it) }, ONLY_NEW).then(() => null)}>${it => html`
  <label>Name<input name="name" required pattern=".*\\w.*" title="Use a-z, 0-9 and dashes" placeholder="ci" autocapitalize="off" /></label>
  <label>Endpoint URL<input name="url" type="url" required placeholder="https://hooks.example.com/registry" /></label>
  <label>Payload format<select name="format"><option value="harbor">Harbor (Flux, Argo CD, Kargo)</option>
    <option value="distribution">Distribution (registry:2)</option><option value="cloudevents">CloudEvents</option></select></label>
  <label>Repository prefix (leave empty for all)<input name="prefix" placeholder="team" autocapitalize="off" /></label>
  <fieldset class="choice"><legend>Events</legend>${Object.entries(KINDS).map(([kind, words]) => html`
    <label><input type="checkbox" name=${kind} defaultChecked=${kind === 'push' || kind === 'delete'} /> ${words}</label>`)}
    <div aria-live="polite">${it.format && !chosen(it).length && html`<p class="warning">Select at least one event.</p>`}</div></fieldset>
  <label>Signing secret (optional)<input name="secret" type="password" autocomplete="new-password" /></label>
  <label>Authorization header (required by Flux and Kargo)<input name="authorization" type="password" autocomplete="new-password" /></label>`}<//>`;

const deliver = path => call('POST', path).then(({ status, response, error }) => error
  ? html`<p class="warning response">Delivery failed: ${error}</p>
    <p>Check the receiver's log, and the webhook's URL, format and credentials.</p>`
  : html`<p>The endpoint accepted the event with HTTP ${status}.</p>${response && html`<p class="response"><code>${response}</code></p>`}`);

const Test = ({ row, row: { name } }) => html`<${Action} label="Test" title="Send a test event to ${name}" subject=${settings(row)}
  command=${sh`roadstead webhook test ${name}`} run=${() => deliver(`${webhookPath(name)}/test`)}>
  <p>Sends a push event for <code>roadstead-test/webhook-test:test</code>. Other deliveries are not affected.</p><//>`;

function Rejected({ webhook, webhook: { name }, done }) {
  const live = useLive(`${webhookPath(name)}/rejected`, 5000);
  const columns = [
    ['Event', row => row.number], ['Type', row => KINDS[row.kind] ?? row.kind],
    ['Image', row => html`<code>${row.repository}${row.tag ? `:${row.tag}` : `@${row.digest}`}</code>`, 'wrap'],
    ['Rejected', row => html`<${Time} at=${row.rejected_at_ms} />`], ['Response', row => html`<p class="response">${row.response}</p>`],
    ['Actions', row => html`<${Action} label="Replay …" title="Replay event ${row.number} to ${name}" subject=${settings(webhook)}
      done=${() => [live.again(), done()]}
      command=${sh`roadstead webhook replay ${name} --event ${row.number}`} run=${() => deliver(`${webhookPath(name)}/replay/${row.number}`)}>
      <p>Sends only this event. If the endpoint accepts it, the event leaves this list.</p><//>`],
  ];
  return html`<h2>Events rejected by ${name}</h2>
    <${Answer} of=${live} what="rejected events">${({ events }) => html`
      <${Table} of="Events rejected by ${name}" columns=${columns} rows=${events} id=${row => row.number} />`}<//>`;
}

const replay = (name, from) => call('POST', `${webhookPath(name)}/replay`, { from })
  .then(() => html`<p>Delivery continues at event ${from} in the background. The table shows the result.</p>`);

const Replay = ({ row, row: { name }, told, done }) => html`<${Action} label="Replay …" title="Replay events to ${name}" subject=${settings(row)}
  done=${done} command=${it => sh`roadstead webhook replay ${name} --from ${it.from || told.first_event}`} run=${it => replay(name, Number(it.from))}>
  <label>From event<input name="from" type="number" required min=${told.first_event} defaultValue=${told.first_event} /></label>
  <p>Sends this event and all later ones again. Undelivered events before it are skipped.</p><//>`;

/** Ends a pause with a replay from the webhook's position, or from the oldest stored event. */
async function resume(name) {
  const { webhooks, first_event } = await call('GET', '/webhooks'), webhook = webhooks.find(row => row.name === name);
  if (!webhook?.is_paused) throw { message: `Webhook ${name} is no longer paused, or was removed.`, next: 'Cancel to see the current state.' };
  return replay(name, Math.max(webhook.next_event, first_event));
}

const Resume = ({ row, row: { name }, done }) => html`<${Action} label="Resume …" title="Resume webhook ${name}" subject=${settings(row)} done=${done}
  command=${sh`roadstead webhook resume ${name}`} run=${() => resume(name)}>
  <p>The endpoint receives the events that have occurred during the pause.</p><//>`;

const Remove = ({ row, row: { name }, done }) => html`<${Action} danger label="Remove …" title="Remove webhook ${name}" subject=${settings(row)}
  done=${done} command=${sh`roadstead webhook remove ${name}`} run=${() => call('DELETE', webhookPath(name)).then(() => null)}>
  <p>Undelivered and rejected events are discarded.</p><//>`;

function State({ row: { trouble, next_event, is_paused, rejected_events, last_delivery }, told }) {
  const badge = (label, tone = '') => html`<span class="badge ${tone}">${label}</span>`;
  const pending = `up to ${counted(told.next_event - next_event, 'event')} pending`;
  if (trouble) {
    return html`${badge('failing', 'bad')}<p class="warning response">${trouble.answer}</p>
      <div class="quiet">${counted(trouble.tries, 'attempt')}, the last <${Time} at=${trouble.at_ms} />; ${pending}</div>`;
  }
  if (is_paused) return html`${badge('paused', 'ill')}<div class="quiet">Paused by a restore or recovery; ${pending}</div>`;
  if (rejected_events) return badge(`${counted(rejected_events, 'event')} rejected`, 'ill');
  if (last_delivery) return last_delivery.is_accepted ? badge('ok', 'well') : badge('last delivery failed', 'ill');
  return badge(told.records_deliveries ? 'none yet' : 'no known failure');
}

const LastDelivery = ({ last }) => last ? html`${last.status ? `HTTP ${last.status}` : 'No response'}, <${Time} at=${last.at_ms} />
  <div class="quiet">Event ${last.event}${last.image && html`: ${last.kind} <code>${last.image}</code>`}</div>` : '–';

export default function WebhooksPage() {
  const live = useLive('/webhooks', 5000);
  const columns = told => [
    ['Name', row => row.name],
    ['Endpoint', row => html`<code>${row.url}</code><div class="quiet">${row.format} format</div>`, 'wrap'],
    ['Events', row => html`${(row.events.length ? row.events : DEFAULT_KINDS).map(kind => KINDS[kind] ?? kind).join(', ')}
      <div class="quiet">${row.prefix === '*' ? 'in all repositories' : `under ${row.prefix}/`}</div>`, 'wrap'],
    ['Status', row => html`<${State} row=${row} told=${told} />`, 'wrap'],
    ['Last delivery', row => html`<${LastDelivery} last=${row.last_delivery} />`, 'wrap'],
    ['Actions', row => html`<div class="buttons left">${row.is_paused && html`<${Resume} row=${row} done=${live.again} />`}
      <${Test} row=${row} /><${Replay} row=${row} told=${told} done=${live.again} /><${Remove} row=${row} done=${live.again} /></div>`],
  ];
  return html`<div class="title"><h1>Webhooks</h1><${Add} done=${live.again} /></div>
    <p>Events are delivered in order and retried after failures, even if the sending region fails. An event that the endpoint rejects three times
      (HTTP 400, 413 or 422) is skipped once the endpoint accepts a later one, and is then listed below.</p>
    <${Answer} of=${live} what="webhooks">${told => html`${told.webhooks.length
      ? html`<${Table} of="Webhooks" columns=${columns(told)} rows=${told.webhooks} id=${row => row.name} />`
      : html`<p class="quiet">No webhooks yet.</p>`}
      ${told.webhooks.length > 0 && !told.records_deliveries && html`
        <p class="quiet">Successful deliveries are not recorded until the cluster is upgraded and finalized.</p>`}
      ${told.first_event < told.next_event && html`<p class="quiet">Events ${told.first_event} to ${told.next_event - 1} can be replayed.</p>`}
      ${told.webhooks.filter(row => row.rejected_events).map(row => html`<${Rejected} key=${row.name} webhook=${row} done=${live.again} />`)}`}<//>
    <${Command} text="roadstead webhook list">CLI equivalent:<//>`;
}
