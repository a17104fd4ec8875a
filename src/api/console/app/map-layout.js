// Computes the positions in the overview's picture, in pixels. Uses no DOM.
//
// Nothing can overlap, because the picture is divided into separate areas. The markers and the links stay in the stage. Each
// label has a slot of its own outside the stage: above or below it on the map, and to its left or right in the diagram. Text
// wraps at the width of a slot, and the caller passes the height of the tallest label. The slot width never depends on that height.

import { origin, scale } from './land.js';

/**
 * @import { Place } from './schemas.js'
 * @typedef {{ x: number, y: number }} Point
 * @typedef {[start: Point, control: Point, end: Point]} Curve A quadratic Bézier curve.
 * @typedef {Point & { width: number, height: number }} Box
 * @typedef {Box & { side: 'top' | 'bottom' | 'left' | 'right', anchor: Point }} Slot `anchor` is the middle of the edge that faces the stage.
 * @typedef {object} Layout
 * @property {number} height
 * @property {Box} stage
 * @property {Point[]} markers In the order of the regions.
 * @property {Slot[]} slots In the order of the regions.
 * @property {?(Point & { zoom: number })} land The transformation of the coastlines, or null for the diagram.
 */

export const MARKER_RADIUS = 11;
/** The minimum distance between the centers of two markers. It leaves space for an arrowhead. */
const MARKER_SPACING = 30;
const GAP = 8;
const MIN_LABEL_WIDTH = 108, PREFERRED_LABEL_WIDTH = 140, MAX_LABEL_WIDTH = 216;
/** The distance between the map's labels and its stage. */
const CALLOUT_LENGTH = 10;
/** The coastlines are too coarse for a closer view. */
const MAX_ZOOM = 4;
const CURVE_SAMPLES = 40;
const MIN_DIAGRAM_HEIGHT = 200, MIN_DIAGRAM_STAGE_WIDTH = 96, MAX_DIAGRAM_STAGE_WIDTH = 280;

/** @type {(value: number, min: number, max: number) => number} */
const clamp = (value, min, max) => Math.min(Math.max(value, min), max);
/** @type {(a: Point, b: Point) => number} */
const distance = (a, b) => Math.hypot(a.x - b.x, a.y - b.y);
/** @type {(box: Box, margin: number) => Box} */
const inset = ({ x, y, width, height }, margin) => ({ x: x + margin, y: y + margin, width: width - 2 * margin, height: height - 2 * margin });

/**
 * Returns the coordinates of `place` in land.js. See B. Šavrič, T. Patterson and B. Jenny, "The Equal Earth map projection", 2019.
 * @param {Place} place
 * @returns {Point}
 */
function project({ latitude, longitude }) {
  const [A1, A2, A3, A4, M] = [1.340264, -0.081106, 0.000893, 0.003796, Math.sqrt(3) / 2];
  const t = Math.asin(M * Math.sin(latitude * Math.PI / 180)), t2 = t * t, t6 = t2 * t2 * t2;
  const x = longitude * Math.PI / 180 * Math.cos(t) / (M * (A1 + 3 * A2 * t2 + t6 * (7 * A3 + 9 * A4 * t2)));
  const y = t * (A1 + A2 * t2 + t6 * (A3 + A4 * t2));
  return { x: origin[0] + scale * x, y: origin[1] - scale * y };
}

/**
 * Returns the transformation that centers `points` in `area`, as large as they fit.
 * @param {Point[]} points
 * @param {Box} area
 */
function fit(points, area) {
  const xs = points.map(({ x }) => x), ys = points.map(({ y }) => y);
  const [left, right, top, bottom] = [Math.min(...xs), Math.max(...xs), Math.min(...ys), Math.max(...ys)];
  const zoom = Math.min(MAX_ZOOM, area.width / (right - left), area.height / (bottom - top));
  return { zoom, x: area.x + (area.width - zoom * (left + right)) / 2, y: area.y + (area.height - zoom * (top + bottom)) / 2 };
}

/**
 * Moves each point that is too close to an earlier one to the nearest free point of a grid in `area`.
 *
 * A free point always exists. A marker excludes at most 4 of the grid points that are `MARKER_SPACING` apart. The stage has at least
 * 4 rows of those, and at least 2 columns of them for each column of labels, which has 2 markers.
 * @param {Point[]} points
 * @param {Box} area
 */
function separate(points, area) {
  const step = MARKER_SPACING / 5;
  /** @type {(start: number, length: number) => number[]} */
  const steps = (start, length) => Array.from({ length: Math.floor(length / step) + 1 }, (_, index) => start + index * step);
  const grid = steps(area.x, area.width).flatMap(x => steps(area.y, area.height).map(y => ({ x, y })));
  /** @type {Point[]} */
  const markers = [];
  /** @param {Point} point */
  const isFree = point => markers.every(marker => distance(marker, point) >= MARKER_SPACING);
  for (const point of points) {
    markers.push(isFree(point) ? point : grid.filter(isFree).reduce((a, b) => distance(a, point) <= distance(b, point) ? a : b));
  }
  return markers;
}

/**
 * Returns the left edges of a row of slots that do not overlap, each as close to its center in `centers` as the others allow.
 * @param {number[]} centers In ascending order.
 * @param {number} slotWidth
 * @param {number} width
 */
function packRow(centers, slotWidth, width) {
  const pitch = slotWidth + GAP;
  // Without the space that the earlier slots take, the edges only have to be in ascending order.
  const wanted = centers.map((center, index) => center - slotWidth / 2 - index * pitch);
  return wanted.map((_, index) => {
    const balanced = (Math.max(...wanted.slice(0, index + 1)) + Math.min(...wanted.slice(index))) / 2;
    return clamp(balanced, GAP, width - centers.length * pitch) + index * pitch;
  });
}

/**
 * Swaps the slots of markers whose callout lines cross. Each swap shortens the lines, so the loop ends.
 * @param {Point[]} markers
 * @param {Slot[]} initial
 */
function uncross(markers, initial) {
  const slots = [...initial];
  /** @type {(from: Point, to: Point, point: Point) => number} */
  const sideOf = (from, to, point) => (to.x - from.x) * (point.y - from.y) - (to.y - from.y) * (point.x - from.x);
  /** @type {(a: number, b: number) => boolean} */
  const divides = (a, b) => sideOf(markers[a], slots[a].anchor, markers[b]) * sideOf(markers[a], slots[a].anchor, slots[b].anchor) < -1;
  for (let hasSwapped = true; hasSwapped;) {
    hasSwapped = false;
    for (const a of slots.keys()) {
      for (const b of slots.keys()) {
        if (divides(a, b) && divides(b, a)) [slots[a], slots[b], hasSwapped] = [slots[b], slots[a], true];
      }
    }
  }
  return slots;
}

/** @type {(width: number, labelWidth: number) => number} */
const rowCapacity = (width, labelWidth) => Math.floor((width - GAP) / (labelWidth + GAP));

/**
 * Returns how many labels go above the map, and the width of a slot. The markers in the northern half get those labels if the row has space.
 * @param {Point[]} points
 * @param {number} width
 */
function splitRows(points, width) {
  const ys = points.map(({ y }) => y), middle = (Math.min(...ys) + Math.max(...ys)) / 2, count = points.length;
  const capacity = Math.max(Math.ceil(count / 2), rowCapacity(width, PREFERRED_LABEL_WIDTH));
  const above = clamp(ys.filter(y => y <= middle).length, count - capacity, capacity);
  return { above, slotWidth: Math.min(MAX_LABEL_WIDTH, Math.floor((width - GAP) / Math.max(above, count - above)) - GAP) };
}

/**
 * @param {Place[]} places
 * @param {number} width
 * @param {number} labelHeight
 * @returns {Layout}
 */
function layOutMap(places, width, labelHeight) {
  const margin = GAP + labelHeight + CALLOUT_LENGTH;
  const stage = { x: GAP, y: margin, width: width - 2 * GAP, height: places.length > 3 ? 200 : 116 };
  const area = inset(stage, MARKER_RADIUS), points = places.map(project), land = fit(points, area);
  const markers = separate(points.map(({ x, y }) => ({ x: land.x + land.zoom * x, y: land.y + land.zoom * y })), area);
  const northToSouth = markers.toSorted((a, b) => a.y - b.y), { above, slotWidth } = splitRows(points, width);
  const rows = [northToSouth.slice(0, above), northToSouth.slice(above)].map(row => row.sort((a, b) => a.x - b.x));
  /** @type {(row: Point[], side: Slot['side'], y: number, anchorY: number) => Slot[]} */
  const slotsOf = (row, side, y, anchorY) => packRow(row.map(({ x }) => x), slotWidth, width)
    .map(x => ({ x, y, width: slotWidth, height: labelHeight, side, anchor: { x: x + slotWidth / 2, y: anchorY } }));
  const bottom = margin + stage.height + CALLOUT_LENGTH;
  const inRowOrder = [...slotsOf(rows[0], 'top', GAP, GAP + labelHeight), ...slotsOf(rows[1], 'bottom', bottom, bottom)];
  const slots = uncross(markers, markers.map(marker => inRowOrder[rows.flat().indexOf(marker)]));
  return { height: stage.height + 2 * margin, stage, markers, slots, land };
}

/**
 * @param {number} count
 * @param {number} width
 * @param {number} labelHeight
 * @returns {Layout}
 */
function layOutDiagram(count, width, labelHeight) {
  const slotWidth = Math.min(MAX_LABEL_WIDTH, Math.floor((width - MIN_DIAGRAM_STAGE_WIDTH) / 2) - GAP);
  const stageWidth = Math.min(MAX_DIAGRAM_STAGE_WIDTH, width - 2 * (slotWidth + GAP)), rows = Math.ceil(count / 2);
  const height = Math.max(MIN_DIAGRAM_HEIGHT, rows * (Math.max(labelHeight, MARKER_SPACING) + GAP) + GAP);
  const stage = { x: (width - stageWidth) / 2, y: 0, width: stageWidth, height };
  const slots = Array.from({ length: count }, (_, index) => {
    const isLeft = index < rows, [row, rowCount] = isLeft ? [index, rows] : [index - rows, count - rows];
    const anchor = { x: isLeft ? stage.x : stage.x + stageWidth, y: GAP / 2 + (row + 0.5) * (height - GAP) / rowCount };
    const side = /** @type {Slot['side']} */ (isLeft ? 'left' : 'right');
    return { x: isLeft ? anchor.x - slotWidth : anchor.x, y: anchor.y - labelHeight / 2, width: slotWidth, height: labelHeight, side, anchor };
  });
  const markers = slots.map(({ side, anchor: { x, y } }) => ({ x: x + (side === 'left' ? 1 : -1) * (MARKER_RADIUS + 4), y }));
  return { height, stage, markers, slots, land: null };
}

/**
 * Lays out a map if every region has a location and two rows can hold the labels. Otherwise, lays out a diagram, which can be of any height.
 * @param {(Place | null)[]} places The location of each region.
 * @param {number} width
 * @param {number} labelHeight
 */
export function layOut(places, width, labelHeight) {
  const known = places.filter(place => place != null);
  const isMap = known.length > 0 && known.length === places.length && known.length <= 2 * rowCapacity(width, MIN_LABEL_WIDTH);
  return isMap ? layOutMap(known, width, labelHeight) : layOutDiagram(places.length, width, labelHeight);
}

/**
 * Returns the point at `fraction` of a curve, and a point ahead of it on the tangent.
 * @param {Curve} curve
 * @param {number} fraction
 */
export function pointOn([start, control, end], fraction) {
  /** @type {(a: Point, b: Point) => Point} */
  const between = (a, b) => ({ x: a.x + (b.x - a.x) * fraction, y: a.y + (b.y - a.y) * fraction });
  const ahead = between(control, end);
  return { ...between(between(start, control), ahead), ahead };
}

/**
 * Returns the curve between two markers. Its control point is in the stage, so the whole curve is too.
 * @param {Layout} layout
 * @param {[number, number]} ends
 * @returns {Curve}
 */
export function linkCurve({ markers, stage, land }, [first, second]) {
  const [a, b] = [markers[first], markers[second]], length = distance(a, b), area = inset(stage, MARKER_RADIUS / 2);
  const middle = { x: (a.x + b.x) / 2, y: (a.y + b.y) / 2 }, center = { x: stage.x + stage.width / 2, y: stage.y + stage.height / 2 };
  // In the diagram, a link within a column bends around the markers between its ends. On the map, a short link bends to be visible.
  const bend = land ? Math.max(length / 8, 70 - length) : a.x === b.x ? length / 2.5 : 0;
  const normal = { x: (a.y - b.y) / length, y: (b.x - a.x) / length };
  const inward = normal.x * (center.x - middle.x) + normal.y * (center.y - middle.y) < 0 ? -bend : bend;
  const curves = [1, -1, 2, -2].map(factor => /** @type {Curve} */ ([a, {
    x: clamp(middle.x + factor * inward * normal.x, area.x, area.x + area.width),
    y: clamp(middle.y + factor * inward * normal.y, area.y, area.y + area.height),
  }, b]));
  // A link that passes under a third marker would seem to end there.
  const others = markers.filter(marker => marker !== a && marker !== b);
  /** @param {Curve} curve */
  const clearance = curve => Math.min(MARKER_RADIUS + GAP, ...Array.from({ length: CURVE_SAMPLES }, (_, index) => pointOn(curve, index / CURVE_SAMPLES))
    .flatMap(point => others.map(marker => distance(marker, point))));
  return land ? curves.reduce((best, curve) => clearance(curve) > clearance(best) ? curve : best) : curves[0];
}
