// The regions on a world map: where they are, how they are, how far from each other, and what moves
// between them. All of it stands in the table below the map, too.

import { html, useEffect, useRef, useState } from './vendor/preact-htm.js';
import { isStale } from './attention.js';
import { land, origin, scale, size } from './land.js';
import { bytes, duration } from './words.js';

/// Equal Earth: B. Šavrič, T. Patterson, B. Jenny, "The Equal Earth map projection", 2019. As land.js has it.
const [A1, A2, A3, A4, M] = [1.340264, -0.081106, 0.000893, 0.003796, Math.sqrt(3) / 2];
function project({ latitude, longitude }) {
  const [l, phi] = [longitude * Math.PI / 180, latitude * Math.PI / 180];
  const t = Math.asin(M * Math.sin(phi)), t2 = t * t, t6 = t2 * t2 * t2;
  const x = l * Math.cos(t) / (M * (A1 + 3 * A2 * t2 + t6 * (7 * A3 + 9 * A4 * t2)));
  const y = t * (A1 + A2 * t2 + t6 * (A3 + A4 * t2));
  return [origin[0] + scale * x, origin[1] - scale * y];
}

/// What is said of a region under its name.
export function said(region, status) {
  const { state, catching_up: behind, lag } = region, shown = displayState(region, status);
  if (shown === 'unknown' || shown === 'unreachable') return shown;
  if (hasStalledDisk(region)) return 'disk stalled';
  if (behind) {
    const percent = behind.total_bytes ? `${Math.floor(100 * behind.done_bytes / behind.total_bytes)} %, ` : '';
    const left = behind.eta_seconds == null ? 'catching up' : `${duration(behind.eta_seconds)} left`;
    return `${state === 'joining' ? 'joining: ' : ''}${percent}${left}`;
  }
  if (state !== 'up') return state;
  if (shown === 'stale') return 'may be stale';
  if (hasFailingBucket(region)) return 'bucket failing';
  if (region.out_of_service) return `up, ${region.out_of_service}`;
  if (region.name === status.leader) return 'leader';
  return lag > 50 ? `${lag} entries behind` : region.role === 'voter' ? 'up to date' : region.role;
}

const hasFailingBucket = ({ object_storage: storage }) => [storage?.read.state, storage?.write.state].includes('failing');

/// Whether writes hang on a volume of the region's active node, which is listed first.
const hasStalledDisk = ({ nodes }) => nodes[0]?.stalled_volumes?.length > 0;

/// The state that selects a region's symbol and color.
export function displayState(region, status) {
  if (!status || status.isOutdated) return 'unknown';
  if (hasStalledDisk(region)) return 'stalled';
  return region.state === 'up' && isStale(status, region.name) ? 'stale' : region.state;
}

/// The regions that relay connections from one region to another; empty if the link is direct.
export const relaysBetween = (status, from, to) => status.broken_links?.find(link => link.from === from && link.to === to)?.relays ?? [];

/// Places for texts beside what is drawn already; null where there is none.
function fitter(unit, [left, top, width, height]) {
  const taken = [];
  const overlaps = ([x, y, w, h]) => x < left || y < top || x + w > left + width || y + h > top + height ||
    taken.some(([a, b, c, d]) => x < a + c && a < x + w && y < b + d && b < y + h);
  const take = box => taken.push(box);
  const fit = (boxes, must) => {
    const found = boxes.find(box => !overlaps(box)) ?? (must ? boxes[0] : null);
    if (found) take(found);
    return found;
  };
  return { take, fit, width: text => text.length * 6.6 * unit };
}

const HEIGHT_PX = 220, MARGIN_PX = 55;
/** The coastlines are too coarse for a closer view. */
const MIN_UNIT = 0.25;

/** Returns the map units per pixel, and the view box that shows all `points`, or else the world. */
function crop(points, width) {
  const ranges = [0, 1].map(axis => points.length ? points.map(point => point[axis]) : [0, size[axis]]).map(all => [Math.min(...all), Math.max(...all)]);
  const pixels = [width, HEIGHT_PX], margins = points.length ? 2 * MARGIN_PX : 0;
  const unit = Math.max(MIN_UNIT, ...ranges.map(([min, max], axis) => (max - min) / Math.max(pixels[axis] - margins, 1)));
  return [unit, [...ranges.map(([min, max], axis) => (min + max - pixels[axis] * unit) / 2), ...pixels.map(count => count * unit)]];
}

export function WorldMap({ status, rates }) {
  const figure = useRef();
  const [width, setWidth] = useState(size[0]);
  useEffect(() => {
    // Texts keep their size however small the map is.
    const watch = new ResizeObserver(([{ contentRect }]) => setWidth(contentRect.width));
    watch.observe(figure.current);
    return () => watch.disconnect();
  }, []);
  const placed = status.regions.filter(region => region.place);
  const at = Object.fromEntries(placed.map(region => [region.name, project(region.place)]));
  const [unit, view] = crop(Object.values(at), width), text = fitter(unit, view);
  for (const [x, y] of Object.values(at)) text.take([x - 8 * unit, y - 8 * unit, 16 * unit, 16 * unit]);
  const labels = placed.map(region => {
    const [x, y] = at[region.name], second = said(region, status);
    const w = text.width(region.name.length > second.length ? region.name : second), h = 30 * unit, gap = 11 * unit;
    const boxes = [[x + gap, y - h / 2], [x - gap - w, y - h / 2], [x - w / 2, y - h - gap], [x - w / 2, y + gap]];
    return { region, second, box: text.fit(boxes.map(corner => [...corner, w, h]), true) };
  });
  const pairs = placed.flatMap((a, n) => placed.slice(n + 1).map(b => [a, b]));
  const edges = pairs.map(([a, b]) => {
    const [[x1, y1], [x2, y2]] = [at[a.name], at[b.name]];
    const bend = Math.hypot(x2 - x1, y2 - y1) / 6;
    const [mx, my] = [(x1 + x2) / 2, (y1 + y2) / 2 - bend];
    const trip = status.isOutdated ? null : a.round_trips_ms[b.name] ?? b.round_trips_ms[a.name];
    const moving = [[a, b], [b, a]].map(([from, to]) => rates[`${from.name} ${to.name}`] ?? 0);
    const relays = [...new Set([...relaysBetween(status, a.name, b.name), ...relaysBetween(status, b.name, a.name)])];
    const told = [relays.length > 0 && `via ${relays.join(', ')}`, trip != null && `${trip < 10 ? trip.toFixed(1) : Math.round(trip)} ms`,
      moving[0] + moving[1] > 0 && `${bytes(moving[0] + moving[1])}/s`].filter(Boolean).join(' · ');
    const w = text.width(told), h = 15 * unit, y = (my + (y1 + y2) / 2) / 2;
    const box = told && (pairs.length < 16 || relays.length > 0) && text.fit([[mx - w / 2, y - h, w, h], [mx - w / 2, y + 2, w, h]]);
    return { key: a.name + b.name, d: `M${x1},${y1}Q${mx},${my} ${x2},${y2}`, told, box, isCut: trip == null,
      isRelayed: relays.length > 0,
      flows: moving[0] > 0 ? 'flows' : moving[1] > 0 ? 'flows back' : '' };
  });
  return html`<figure ref=${figure} class="map">
    <svg viewBox=${view.join(' ')} height=${HEIGHT_PX} role="group" aria-label="Region map. The table below contains the same data.">
      <path class="land" d=${land} />
      ${edges.map(edge => html`<path key=${edge.key} class="edge ${edge.isRelayed ? 'relayed' : edge.isCut ? 'cut' : ''}" d=${edge.d} />
        ${edge.flows && html`<path class="edge ${edge.flows}" d=${edge.d} />`}
        ${edge.box && html`<text class="trip" x=${edge.box[0]} y=${edge.box[1] + 12 * unit}
          font-size=${11 * unit}>${edge.told}</text>`}`)}
      ${labels.map(({ region, second, box }) => html`
        <a key=${region.name} href="#/regions/${region.name}" class="region ${displayState(region, status)}">
          <g transform="translate(${at[region.name]}) scale(${unit})"><${Mark} state=${displayState(region, status)}
            leads=${region.name === status.leader} /></g>
          <text x=${box[0]} y=${box[1] + 13 * unit} font-size=${13 * unit} class="name">${region.name}</text>
          <text x=${box[0]} y=${box[1] + 27 * unit} font-size=${11 * unit}>${second}</text>
        </a>`)}
    </svg>
    ${placed.length < status.regions.length && html`<figcaption class="quiet">Not on the map:
      ${' '}${status.regions.filter(region => !region.place).map((region, n) => html`${n ? ', ' : ''}
        <a href="#/regions/${region.name}">${region.name}</a>`)}. No location is set.</figcaption>`}
  </figure>`;
}

function Mark({ state, leads }) {
  switch (state) {
    case 'unknown': case 'stale': return html`<circle r="7" class="hollow" />`;
    case 'stalled': return html`<path d="M0,-10L10,8L-10,8Z" />`;
    case 'up': return html`${leads && html`<circle r="11" class="ring" />`}<circle r="7" />`;
    case 'draining': return html`<path d="M0,-9L9,0L0,9L-9,0Z" class="hollow" />`;
    case 'joining': return html`<circle r="7" class="hollow" /><path d="M0,-7A7,7 0 0 1 0,7Z" />`;
    default: return html`<circle r="9" class="blank" /><path d="M-6,-6L6,6M6,-6L-6,6" class="cross" />`;
  }
}
