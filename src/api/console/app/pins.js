// Shows that a tag is pinned in the pull-through cache, and unpins it.

import { html } from './vendor/preact-htm.js';
import { call, useLive } from './api.js';
import { Action } from './dialog.js';
import { Failure } from './ui.js';
import { list, sh } from './words.js';

/** @import { Upstream, Upstreams } from './schemas.js' */

/**
 * Requires `*:admin`. `name` includes a tag.
 * @param {{ name: string }} props
 */
export function CachePin({ name }) {
  /** @type {import('./api.js').Live<Upstreams>} */
  const live = useLive('/upstreams');
  const [found] = (live.data?.upstreams ?? []).flatMap(upstream => upstream.pins
    .filter(pin => [upstream.prefix, pin.image].filter(Boolean).join('/') === name).map(pin => ({ upstream, pin })));
  if (!found) return Failure(live);
  const { upstream, pin } = found, path = `/upstreams/${encodeURIComponent(upstream.name)}`;
  const unpin = async () => {
    // The request replaces the whole list, so it must include the pins that were added since the page was loaded.
    const { pins } = /** @type {Upstream} */ (await call('GET', path));
    await call('PUT', path, { pins: pins.filter(other => other.image !== pin.image) });
    return null;
  };
  return html`<div class="row"><p><span class="badge">pinned</span> The cache of ${upstream.name} keeps this tag
      ${pin.platforms.length ? ` for ${list(pin.platforms)}` : ''} up to date, and never evicts it.</p>
    <${Action} label="Unpin …" title="Unpin ${name}" subject=${pin} command=${sh`roadstead upstream unpin ${name}`} run=${unpin} done=${live.again}>
      <p>The image stays cached, but it can be evicted without the recycle bin, and it is no longer updated in advance.</p><//></div>`;
}
