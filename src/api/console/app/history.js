// Shows a tag's history, and rolls the tag back.

import { html } from './vendor/preact-htm.js';
import { param, setParams } from './address.js';
import { call, named, useLive } from './api.js';
import { Comparison } from './comparison.js';
import { Action } from './dialog.js';
import { Answer, Command, Table, Time, Warnings } from './ui.js';
import { sh, short } from './words.js';

const POLL_INTERVAL_MS = 10_000;
const EVENTS = { push: 'pushed', delete: 'deleted', restore: 'restored', rollback: 'rolled back', expire: 'expired' };

/** The server refuses the rollback if the tag no longer points to `from`. */
function RollBack({ name, from, to, done }) {
  const run = async () => {
    const { tags, missing, expiring } = await call('POST', '/restore', { name, to, from });
    const warnings = [
      ...tags.length ? [] : [`${name} was changed again during the rollback, and does not point to ${short(to)}.`],
      ...missing.map(digest => `The platform ${short(digest)} was deleted permanently or never stored, so pulls of it fail.`),
      ...expiring.map(() => `No retention rule keeps ${name}, so the next run deletes it. Change the \`keep\` policy, or place a hold.`),
    ];
    return warnings.length ? html`${tags.length > 0 && html`<p>The tag was rolled back.</p>`}${Warnings({ of: warnings })}` : null;
  };
  return html`<${Action} label="Roll back …" title="Roll back ${name}" subject=${[from, to]} run=${run} done=${done}
    command=${sh`roadstead tag rollback ${name} --to ${to}`}>
    <p>The tag <strong>${name}</strong> will point to <code>${short(to)}</code>${from && html`${' '}instead of <code>${short(from)}</code>`}
      ${' '}in all regions.</p><//>`;
}

/** `name` includes a tag. The parameter `compare` of the address selects the image to compare with the current one. */
export function History({ name, canRollBack, done }) {
  const live = useLive(`/history/${named(name)}`, POLL_INTERVAL_MS);
  const compared = param('compare');
  const changed = () => {
    setParams({ compare: '' });
    live.again();
    done();
  };
  return html`<section><h2>Tag history</h2><${Answer} of=${live} what="tag history">${({ repository, moves }) => {
    const rows = moves.map((row, number) => ({ ...row, number }));
    const current = rows[0].digest;
    const isEarlier = row => row.is_there && row.digest !== current;
    const columns = [
      ['Time', row => row.at_ms ? html`<${Time} at=${row.at_ms} />` : 'unknown'],
      ['Event', row => `${EVENTS[row.how] ?? row.how} by ${row.by || 'unknown'}${row.region ? ` in ${row.region}` : ''}`],
      ['Image', row => row.digest
        ? html`<code>${short(row.digest)}</code>${!row.is_there ? ' (permanently deleted)' : row.digest === current && ' (current)'}` : '–'],
    ];
    if (rows.some(isEarlier)) {
      columns.push(['Actions', row => isEarlier(row) && html`<div class="buttons left">
        <button type="button" onClick=${() => setParams({ compare: row.digest }, true)}>Compare</button>
        ${canRollBack && html`<${RollBack} name=${name} from=${current} to=${row.digest} done=${changed} />`}</div>`]);
    }
    return html`<${Table} stacked of="History of ${name}" columns=${columns} rows=${rows} id=${row => rows.length - row.number} />
      <${Command} text=${sh`roadstead tag history ${name}`}>CLI equivalent:<//>
      ${compared && current && html`<${Comparison} repository=${repository} previous=${compared} current=${current} />`}`;
  }}<//></section>`;
}
