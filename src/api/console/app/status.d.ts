// Types of the response of `GET /api/v1/status`, as far as the overview uses it. See `src/health/types/status.rs`.

export type Availability = 'yes' | 'degraded' | 'no';

export interface Effect {
  pulls: Availability;
  pushes: Availability;
}

export interface Condition extends Effect {
  code: string;
  severity: 'failure' | 'warning' | 'notice';
  subject: string;
  message: string;
  cause?: string;
}

export interface Place {
  latitude: number;
  longitude: number;
}

export interface Region {
  name: string;
  role: 'voter' | 'learner' | 'witness' | 'standby';
  state: 'up' | 'draining' | 'joining' | 'unreachable';
  out_of_service?: string;
  place: Place | null;
  lag: number;
  catching_up?: { done_bytes: number | null; total_bytes: number | null; eta_seconds: number | null };
  round_trips_ms: Record<string, number>;
  blobs_held: number;
  blobs_missing: number;
  sole_copies: number;
  scrub?: { waiting: number; lost: number };
  object_storage?: { read: { state: 'ok' | 'failing' | 'unknown' } };
  /** The active node is first. */
  nodes: { stalled_volumes?: { kind: 'blobs' | 'metadata' }[] }[];
}

export interface Status extends Effect {
  region?: string;
  leader: string | null;
  healthy: boolean;
  writable: boolean;
  reasons: string[];
  warnings: string[];
  /** Most urgent first. */
  conditions: Condition[];
  serving?: Record<string, Effect & { causes: string[] }>;
  regions: Region[];
  remote_regions?: Record<string, number>;
  broken_links?: { from: string; to: string; relays: string[] }[];
  failure_tolerance: number;
  tolerance_caveats?: string[];
  repair?: { blobs_left: number; bytes_left: number; eta_seconds: number | null };
  /** Set by the console if the last request failed, so that this status is an old one. */
  isOutdated?: boolean;
}
