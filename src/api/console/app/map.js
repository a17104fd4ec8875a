// Draws the overview's picture: the regions on a world map or in a diagram, and the links between them.

import { html, useEffect, useState } from './vendor/preact-htm.js';
import { land } from './land.js';
import { layOut, linkCurve, pointOn } from './map-layout.js';
import { describeLinks } from './region-links.js';
import { describeRegion } from './region-state.js';
import { Icon, Shape } from './symbols.js';
import { Command } from './ui.js';
import { bytes, list, sh } from './words.js';

/**
 * @import { Curve, Layout, Slot } from './map-layout.js'
 * @import { Link, Rates } from './region-links.js'
 * @import { Description } from './region-state.js'
 * @import { Region } from './schemas.js'
 * @import { Status } from './status.js'
 */

/** A diagram of more regions omits its idle links, which would fill the stage. */
const MAX_REGIONS_WITH_IDLE_LINKS = 7;

/** Returns a `ref` for any number of elements, and their largest width and height. */
function useLargestSize() {
  const [size, setSize] = useState({ width: 0, height: 0 });
  const [{ observer, ref }] = useState(() => {
    /** @type {Set<Element>} */
    const elements = new Set();
    const observer = new ResizeObserver(() => {
      for (const element of elements) if (!element.isConnected) elements.delete(element);
      const boxes = [...elements].map(element => element.getBoundingClientRect());
      setSize({ width: Math.max(0, ...boxes.map(box => box.width)), height: Math.max(0, ...boxes.map(box => box.height)) });
    });
    /** @param {?Element} element */
    const ref = element => {
      if (!element) return;
      elements.add(element);
      observer.observe(element);
    };
    return { observer, ref };
  });
  useEffect(() => () => observer.disconnect(), []);
  return { ref, ...size };
}

/** @param {{ curve: Curve, fraction: number }} props */
function Arrowhead({ curve, fraction }) {
  const { x, y, ahead } = pointOn(curve, fraction);
  const degrees = Math.atan2(ahead.y - y, ahead.x - x) * 180 / Math.PI;
  return html`<path class="arrowhead" d="M-5,-5L6,0L-5,5Z" transform="translate(${x} ${y}) rotate(${degrees})" />`;
}

/** @param {{ link: Link, layout: Layout }} props */
function Edge({ link: { ends, kind, rates: [forward, backward] }, layout }) {
  const curve = linkCurve(layout, ends), [from, control, to] = curve.map(({ x, y }) => `${x},${y}`);
  // Two arrowheads in the middle would cover each other.
  const fraction = forward && backward ? 0.62 : 0.5;
  return html`<path class="edge ${kind}" d="M${from}Q${control} ${to}" />
    ${forward > 0 && html`<${Arrowhead} curve=${curve} fraction=${fraction} />`}
    ${backward > 0 && html`<${Arrowhead} curve=${curve.toReversed()} fraction=${fraction} />`}`;
}

/** @param {{ region: Region, description: Description, isLeader: boolean, slot: Slot, measure: (element: ?Element) => void }} props */
function Label({ region: { name, role }, description: { level, problems, replication }, isLeader, slot, measure }) {
  const tag = isLeader ? 'leader' : role !== 'voter' && role;
  return html`<div class="slot ${slot.side}" style=${{ left: `${slot.x}px`, top: `${slot.y}px`, width: `${slot.width}px`, height: `${slot.height}px` }}>
    <a ref=${measure} href="#/regions/${name}" class="region level-${level}">
      <div><${Icon} level=${level} /> <span class="name">${name}</span> ${tag && html`<span class="quiet">${tag}</span>`}</div>
      ${problems.length > 0 && html`<div class="problems">${problems.join(', ')}</div>`}
      <div>${replication.map((text, index) => html`${index > 0 && ' '}<span class="phrase">${text}${index < replication.length - 1 && ','}</span>`)}</div>
    </a></div>`;
}

/**
 * Explains the links that are drawn. Text beside the links could overlap, so the caption has it instead.
 * @param {{ status: Status, links: Link[] }} props
 */
function Legend({ status, links }) {
  /** @type {(kind: Link['kind'], text: string) => object} */
  const entry = (kind, text) => html`<li><svg width="24" height="8" aria-hidden="true"><path class="edge ${kind}" d="M1,4H24" /></svg> ${text}</li>`;
  const rate = links.reduce((sum, { rates: [forward, backward] }) => sum + forward + backward, 0);
  const relayed = links.some(({ kind }) => kind === 'relayed') ? status.broken_links ?? [] : [];
  return html`<ul class="legend">
    ${rate > 0 && entry('transfer', `Transferring ${bytes(rate)}/s`)}
    ${links.some(({ kind }) => kind === 'cut') && entry('cut', `No connection from ${status.region}`)}
    ${relayed.map(({ from, to, relays }) => entry('relayed', `${from} to ${to}: relayed via ${relays.join(', ')}`))}</ul>`;
}

/** @param {{ names: string[] }} props */
const MissingLocations = ({ names }) => html`<div class="unplaced">
  <p>To see a map, set the location of ${list(names)}. LOCATION is a city (frankfurt), a cloud region (us-east-1), or latitude and
    longitude (39.0,-77.5).</p>
  <${Command} text=${sh`roadstead region place ${names[0]} LOCATION`} /></div>`;

/** @param {{ status: Status, rates: Rates }} props */
export function RegionMap({ status, rates }) {
  const ruler = useLargestSize(), labels = useLargestSize(), { regions } = status;
  const layout = ruler.width > 0 ? layOut(regions.map(({ place }) => place), ruler.width, Math.ceil(labels.height)) : null;
  const descriptions = regions.map(region => describeRegion(region, status));
  const allLinks = describeLinks(status, rates), activeLinks = allLinks.filter(({ kind }) => kind !== 'idle');
  // Idle links only give the diagram its shape. They would distract from a transfer or a fault.
  const links = layout?.land || activeLinks.length || regions.length > MAX_REGIONS_WITH_IDLE_LINKS ? activeLinks : allLinks;
  const unplaced = regions.filter(({ place }) => !place).map(({ name }) => name);
  // The ruler has no height. Observing the picture itself would report each change of its height in a loop.
  return html`<figure class="map" aria-label="Replication by region"><div ref=${ruler.ref} />
    ${layout && html`<div class="picture ${layout.land ? 'world' : 'diagram'}">
      <svg height=${layout.height} aria-hidden="true">
        ${layout.land && html`<path class="land" d=${land} transform="translate(${layout.land.x} ${layout.land.y}) scale(${layout.land.zoom})" />
          ${layout.slots.map(({ anchor }, index) => html`
            <line class="callout" x1=${anchor.x} y1=${anchor.y} x2=${layout.markers[index].x} y2=${layout.markers[index].y} />`)}`}
        ${links.map(link => html`<${Edge} key=${link.ends.join()} link=${link} layout=${layout} />`)}
        ${layout.markers.map(({ x, y }, index) => html`
          <g class="marker" transform="translate(${x} ${y})"><${Shape} level=${descriptions[index].level} /></g>`)}
      </svg>
      ${regions.map((region, index) => html`<${Label} key=${region.name} region=${region} description=${descriptions[index]}
        isLeader=${!status.isOutdated && region.name === status.leader} slot=${layout.slots[index]} measure=${labels.ref} />`)}
    </div>`}
    <figcaption><${Legend} status=${status} links=${links} />
      ${unplaced.length > 0 && html`<${MissingLocations} names=${unplaced} />`}</figcaption>
  </figure>`;
}
