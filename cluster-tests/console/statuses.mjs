// Builds responses of `GET /api/v1/status` for states that are slow or hard to reach in a real cluster.

export const PLACES = {
  frankfurt: [50.1, 8.7], amsterdam: [52.4, 4.9], brussels: [50.8, 4.4], ashburn: [39, -77.5], singapore: [1.3, 103.8],
  sydney: [-33.9, 151.2], 'sao-paulo': [-23.6, -46.6],
};

export const placeOf = city => PLACES[city] ? { latitude: PLACES[city][0], longitude: PLACES[city][1] } : null;

/** Returns the share of a region that stores `stored` of ten blobs of equal size, and awaits `pending` ones. */
export const shareOf = (stored, pending = 0, behindSeconds = 0) => ({
  ratio: stored / 10, stored_blobs: stored, total_blobs: 10, pending_blobs: pending, pending_bytes: 100 * pending, behind_seconds: behindSeconds,
});

/** Returns a healthy status in which the first region responds and leads. A region has a location if its name is in `PLACES`. */
export function healthyStatus(names) {
  const region = name => ({
    name, role: 'voter', state: 'up', place: placeOf(name), lag: 0, blobs_held: 10, bytes_held: 1000, blobs_missing: 0, sole_copies: 0,
    share: shareOf(10),
    round_trips_ms: Object.fromEntries(names.filter(other => other !== name).map(other => [other, 12.5])),
    version: '0.8.0', nodes: [{ id: name, state: 'up', stalled_volumes: [] }],
  });
  return {
    region: names[0], leader: names[0], healthy: true, writable: true, pulls: 'yes', pushes: 'yes', failure_tolerance: 1,
    reasons: [], warnings: [], conditions: [], traffic: [], broken_links: [], remote_regions: {}, regions: names.map(region),
    serving: Object.fromEntries(names.map(name => [name, { pulls: 'yes', pushes: 'yes', causes: [] }])),
  };
}

/** Adds a condition about `region`, or else about the cluster, and applies its effect as the server does. */
export function addCondition(status, code, { region, severity = 'failure', pulls = 'yes', pushes = 'yes', cause } = {}) {
  status.conditions.push({ code, severity, subject: region ? `region ${region}` : 'cluster', message: `message of ${code}`, pulls, pushes, cause });
  status.healthy &&= severity !== 'failure';
  if (!cause) return;
  for (const name of Object.keys(status.serving).filter(name => name === (region ?? name))) status.serving[name] = { pulls, pushes, causes: [cause] };
  if (status.region === (region ?? status.region)) Object.assign(status, { pulls, pushes, writable: pushes !== 'no' || ['frozen', 'draining'].includes(cause) });
}
