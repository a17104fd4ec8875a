// The request and response bodies of the admin API, generated from its OpenAPI document.
// To update this file, run `ROADSTEAD_BLESS=1 cargo test --lib docs_tests`.

export type AccessCheck = {
  accounts: Array<AccessHolder>;
  anonymous_from: Array<string> | null;
  is_complete: boolean;
  is_public: boolean;
  obstacle: string | null;
};

export type AccessHolder = {
  kind: string;
  limits: Array<string>;
  name: string;
  obstacle: string | null;
  owner: string | null;
  sources: Array<GrantSource>;
};

export type AccessPlan = {
  extended: Array<Grant>;
  gained: Array<Grant>;
  is_complete: boolean;
  is_member: boolean | null;
  lost: Array<Grant>;
  lost_admin: Array<string>;
  permissions: Array<Grant>;
  replaced: Grant | null;
  shortened: Array<Grant>;
  warnings: Array<string>;
  was_member: boolean | null;
};

export type Account = {
  allowed?: AllowedChanges | null;
  ci: Ci | null;
  created_at_ms: number;
  created_by: string;
  expires_at_ms: number | null;
  from: Array<string>;
  grants: Array<Grant>;
  groups: Array<string>;
  kind: string;
  name: string;
  owner: string | null;
  provider: string | null;
  secrets: number;
  session_seconds?: number | null;
  used_at_ms: number | null;
};

export type Accounts = {
  accounts: Array<Account>;
};

export type Allowance = {
  at_ms: number;
  left: number;
  most: number;
  region: string;
  window_seconds: number;
};

export type AllowedActions = {
  delete: boolean;
  replicate: boolean;
  restore: boolean;
  roll_back: boolean;
};

export type AllowedChanges = {
  edit: Array<string>;
  manage: boolean;
  revoke: Array<string>;
};

export type ArbiterReport = {
  blocked_pushes?: Array<string>;
  holder: string | null;
  location: string | null;
  other_region?: string | null;
  problem: string | null;
  state: ArbiterState;
};

export type ArbiterState = "ready" | "held" | "unusable" | "pending" | "unused";

export type AuditLog = {
  events: Array<Event>;
  gaps?: Array<string> | null;
  region: string;
  regions?: Array<string> | null;
};

export type Availability = "yes" | "degraded" | "no";

export type AwaitedImages = {
  images: Record<string, Array<string>>;
  regions: Array<string>;
};

export type BackupState = {
  blob_stores: Array<RegionBlobStore>;
  records_backups: boolean;
};

export type Badges = {
  decision: PullDecision;
  held: boolean;
  immutable: boolean;
  objection: string | null;
  severity: string | null;
  signed: boolean | null;
};

export type Bin = {
  in_use?: Record<string, Array<string>>;
  last: string | null;
  manifests: Array<BinnedManifest>;
};

export type BinnedManifest = {
  allowed: AllowedActions;
  bytes: number;
  deleted_by: string;
  deleted_seconds_ago: number;
  digest: string;
  is_image_kept: boolean;
  repository: string;
  seconds_left: number;
  since?: number | null;
  tags: Array<string>;
};

export type BlobVerification = {
  regions: Array<RegionFiles>;
  total: FileCounts;
  verdict: Verdict;
};

export type Block = {
  at_ms: number;
  by: string;
  digest: string;
  reason: string;
};

export type BlockChangeWithEffects = {
  digest: string;
  effects: Array<string>;
  manifests: Array<string> | null;
  pending_regions: Array<string>;
};

export type BlockPreview = {
  clusters: Array<string>;
  digest: string;
  images: Array<string>;
  notes: Array<string>;
  sharing: Array<string>;
};

export type BlockSpec = {
  lifted?: boolean;
  reason?: string;
};

export type Blocks = {
  blocks: Array<Block>;
  ineffective: Array<string>;
  isolated_region: string | null;
  pending_regions: Array<string>;
};

export type BrokenLink = {
  from: string;
  relays: Array<string>;
  to: string;
};

export type Cancelled = {
  is_blocked: boolean;
  region: string;
  tokens: number;
};

export type CatchingUp = {
  done_bytes: number | null;
  entries_behind: number;
  eta_seconds: number | null;
  total_bytes: number | null;
  what: CatchingUpBy;
};

export type CatchingUpBy = "log" | "snapshot";

export type Changed = {
  index: number;
  name: string;
};

export type ChangedWithEffects = {
  effects: Array<string>;
  index: number;
  name: string;
};

export type Ci = {
  audience: string;
  claims: Record<string, string>;
  issuer: string;
  jwks?: string | null;
};

export type CiSpec = {
  audience?: string;
  claims?: Record<string, string>;
  expires?: string | null;
  from?: Array<string> | null;
  grants?: Array<string>;
  issuer?: string;
  jwks?: string;
  session?: string | null;
};

export type ComparedLayer = {
  bytes: number;
  digest: string;
  in_current: boolean;
  in_previous: boolean;
};

export type ComparedSetting = {
  current: string | null;
  name: string;
  previous: string | null;
};

export type Condition = {
  audience: ConditionAudience;
  cause?: string | null;
  code: string;
  message: string;
  next_step: string;
  pulls: Availability;
  pushes: Availability;
  severity: ConditionSeverity;
  subject: string;
};

export type ConditionAudience = "everyone" | "admins";

export type ConditionSeverity = "failure" | "warning" | "notice";

export type Configuration = {
  blocks?: Record<string, BlockSpec>;
  ci?: Record<string, CiSpec>;
  groups?: Record<string, GroupSpec>;
  policies?: Record<string, PolicySpec>;
  providers?: Record<string, ProviderSpec>;
  replication?: Record<string, ReplicationSpec>;
  robots?: Record<string, RobotSpec>;
  scanners?: Record<string, ScannerSpec>;
  signers?: Record<string, SignerSpec>;
  upstreams?: Record<string, UpstreamSpec>;
  users?: Record<string, UserSpec>;
  webhooks?: Record<string, WebhookSpec>;
};

export type ConfigurationAction = "create" | "update" | "delete";

export type ConfigurationChange = {
  action: ConfigurationAction;
  deletions: Array<PlannedDeletion>;
  fields: Array<FieldChange>;
  name: string;
  section: string;
  warnings: Array<string>;
};

export type ConfigurationPlan = {
  applied: boolean;
  changes: Array<ConfigurationChange>;
  id: string;
  problems: Array<ConfigurationProblem>;
};

export type ConfigurationProblem = {
  message: string;
  path: Array<string>;
};

export type ConnectionCheck = {
  addresses: Array<TestedAddress>;
  connections: Array<TestedConnection>;
};

export type ConnectionResult = "passed" | "failed" | "not_tested";

export type ConsumerPaths = {
  fallback: PathState;
  node_login: NodeLogin | null;
  probes: Array<PathProbe>;
  regions: Record<string, string>;
  warnings: Array<string>;
};

export type Contents = {
  allowed: AllowedActions;
  badges: Badges | null;
  blocks: Array<Block> | null;
  config: unknown;
  config_error: string | null;
  digest: string;
  manifest: unknown;
  media_type: string;
  more_referrers: boolean;
  pulled_at_ms: number | null;
  reference: string;
  referrers: Array<Referrer>;
  repository: string;
  staleness_ms: number | null;
};

export type CopiedImage = {
  attachments: number;
  changed: boolean;
  digest: string;
  manifests: number;
  previous: string | null;
  repository: string;
  tag: string | null;
  warnings: Array<string>;
};

export type CopiesLimit = {
  copies: number;
  prefix: string;
  regions: number;
};

export type CopyPlan = {
  digest: string;
  host_name: string | null;
  is_new_repository: boolean;
  previous: string | null;
  repository: string;
  tag: string | null;
};

export type Coverage = {
  bootstrap: Array<CoverageGap>;
  covered: number;
  gaps: Array<CoverageGap>;
  idle_workloads: Record<string, Array<CoverageGap>>;
  nodes: NodeCounts | null;
  total: number;
  unknown: number;
};

export type CoverageGap = {
  image: string;
  reason: string;
  upstream: string | null;
};

export type CreatedAccount = {
  effects?: Array<string>;
  name: string;
  secret?: string | null;
};

export type DeleteReport = {
  deleted: boolean;
  in_use?: Record<string, Array<string>>;
  manifests: Array<string>;
  permanent: boolean;
  plan: string;
  remaining_tags: Array<string>;
  repository: string;
  since: number;
  tags: Array<string>;
};

export type DeletionPreview = {
  expiring_tags: number;
  first_run_at_ms: number | null;
  items: Array<PlannedDeletion>;
  kept: Array<KeptTag>;
  needs_confirmation: boolean;
  tags: number | null;
  total_tags: number;
  untagged: number | null;
};

export type DeviceAnswer = {
  name: string | null;
  state: DeviceState;
  token: string | null;
};

export type DeviceCode = {
  device_code: string;
  expires_in_seconds: number;
  interval_seconds: number;
  user_code: string;
  verification_uri: string;
  verification_uri_complete: string | null;
};

export type DeviceState = "signed_in" | "pending" | "slow_down";

export type Drain = {
  blobs_left: number;
  bytes_left: number;
  grace_left_seconds: number;
  links_left: number | null;
  uploads_left: number | null;
};

export type DrillCheck = {
  detail: string;
  ok: boolean;
  what: string;
};

export type DrillCheckKind = "pushes" | "pulls" | "current-pulls" | "new-pulls" | "push-failover" | "pull-failover" | "link-reported" | "forwarded-push" | "large-push" | "small-requests" | "stall-reported" | "push-health" | "push-delay" | "recovery" | "images" | "drill";

export type DrillCheckResult = {
  kind: DrillCheckKind;
  ok: boolean;
  subject?: DrillCheckSubject | null;
};

export type DrillCheckSubject = {
  region: string;
} | {
  url: string;
} | {
  unlisted_url: string;
};

export type DrillEvent = {
  at_ms: number;
  what: string;
};

export type DrillImage = {
  blobs: Array<string>;
  digest: string;
  lacks_platforms: boolean;
  manifests: Array<string>;
  reference: string;
  repository: string;
};

export type DrillImageChecks = {
  already_broken: number;
  failed: number;
  failures: Array<DrillImageFailure>;
  lacking_platforms: number;
  not_tested: number;
  omitted_failures: number;
  pulled: number;
  selected: number;
  source: DrillImageSource;
  total: number;
  unreadable?: number | null;
};

export type DrillImageFailure = {
  addresses: Array<string>;
  digest: string;
  error: string;
  image: string;
  is_already_broken: boolean;
  is_unreadable?: boolean;
};

export type DrillImageSource = "in-use" | "recently-pulled";

export type DrillImages = {
  images: Array<DrillImage>;
  is_supported: boolean;
  source: DrillImageSource;
  total: number;
};

export type DrillPlan = {
  bytes_per_second?: number | null;
  checks: Array<DrillCheck>;
  peer_region?: string | null;
  region: string;
  scenario: Scenario;
  seconds: number;
  stops_pushes?: boolean;
};

export type DrillRegion = {
  failed_pulls: number;
  failed_pushes: number;
  longest_outage_ms: number;
  lost_pushes: number;
  pulls: number;
  pushes: number;
  region: string;
};

export type DrillReport = {
  account?: string | null;
  began_ms: number;
  bytes_per_second?: number | null;
  checks?: Array<DrillCheck>;
  client_version?: string | null;
  cluster?: string | null;
  cluster_id?: string | null;
  id: string;
  images?: DrillImageChecks | null;
  not_tested?: Array<UntestedCheck>;
  passed: boolean;
  peer_region?: string | null;
  preconditions?: Array<DrillCheck>;
  predates_region?: boolean;
  problems: Array<string>;
  region: string;
  regions: Array<DrillRegion>;
  results?: Array<DrillCheckResult>;
  scenario: Scenario;
  seconds: number;
  stops_pushes?: boolean;
  timeline: Array<DrillEvent>;
  unfinished?: DrillUnfinished | null;
  unmeasured_regions?: Array<string>;
  write_outage_limit_ms: number;
  write_outage_ms: number;
};

export type DrillSchedule = {
  interval_seconds: number;
  overdue_at_ms: Record<string, number>;
};

export type DrillStarted = {
  bytes_per_second?: number | null;
  checks: Array<DrillCheck>;
  id: string;
  peer_region?: string | null;
  region: string;
  scenario: Scenario;
  seconds: number;
  stops_pushes?: boolean;
};

export type DrillTiming = {
  elapsed_ms: number;
  fault_seconds: number;
};

export type DrillUnfinished = "refused" | "aborted";

export type Drills = {
  reports: Array<DrillReport>;
  running: Maintenance | null;
  schedule?: DrillSchedule | null;
  timing?: DrillTiming | null;
};

export type Emptied = {
  bytes: number;
  in_use?: Record<string, Array<string>>;
  manifests: number;
  repository: string;
};

export type ErrorBody = {
  error: ErrorDetail;
};

export type ErrorDetail = {
  code: string;
  message: string;
  next: string;
};

export type Event = {
  action: string;
  at: string;
  detail?: string;
  from?: string | null;
  index?: number | null;
  outcome: Outcome;
  region: string;
  request?: string;
  subject?: string | null;
  target?: string;
  who: string;
};

export type ExpectedFill = {
  bytes: number;
  limits: Array<CopiesLimit>;
  supports_all: boolean;
  total_bytes: number;
};

export type Expired = {
  left: Array<string>;
  manifests: number;
  repository: string;
  tags: Array<string>;
};

export type Expiry = {
  expires_at_ms: number;
  is_personal: boolean;
  kind: ExpiryKind;
  remedy: string;
  subject: string;
};

export type ExpiryKind = "account" | "secret" | "grant" | "certificate" | "authority" | "exception";

export type Extent = "partial" | "complete" | "metadata";

export type FieldChange = {
  after: string | null;
  before: string | null;
  field: string;
};

export type FileCounts = {
  bytes: number;
  files: number;
  missing: number;
  on_record: number;
  unrecorded: number;
  unreferenced: number;
  wrong_size: number;
};

export type Files = "unknown" | "unread" | "read";

export type Finding = {
  fixed_in: string | null;
  id: string;
  package: string;
  severity: string;
  version: string;
};

export type FindingCount = {
  count: number;
  severity: string;
};

export type FirstFill = {
  done_images: number;
  total_images: number;
};

export type FoundImage = {
  digest: string;
  findings: Array<Finding>;
  has_more_references: boolean;
  in_recycle_bin: boolean;
  indexes: Array<ParentIndex>;
  repository: string;
  status: VulnerabilityStatus | null;
  subject: string | null;
  tags: Array<string>;
};

export type FromTo = {
  after: number;
  before: number;
};

export type GarbageCount = {
  blobs: number;
  bytes: number;
};

export type GarbagePause = {
  at_ms: number;
  by: string;
};

export type GarbagePaused = {
  paused: GarbagePause | null;
};

export type GarbagePlan = {
  paused: GarbagePause | null;
  regions: Array<RegionGarbage>;
};

export type GarbageReport = {
  paused: GarbagePause | null;
  regions: Array<RegionGarbage>;
  volumes: Record<string, VolumeUse>;
};

export type GarbageRun = {
  awaited: number;
  blobs: number;
  boot: number;
  bytes: number;
  ended: number;
  error: string | null;
  looked_at: number;
  name: string;
  node: string;
  obstacle: string | null;
  percent: number;
};

export type GarbageRuns = {
  regions: Array<GarbageRun>;
};

export type GarbageStays = {
  blobs: number;
  bytes: number;
  why: string;
};

export type GarbageThing = {
  digest: string;
  repository: string | null;
  seconds_left: number | null;
  size: number;
  stays: string | null;
};

export type GoOn = {
  away: boolean;
};

export type Grant = {
  expires_at_ms: number | null;
  pattern: string;
  rights: Array<string>;
};

export type GrantSource = {
  grant: Grant;
  group: string | null;
};

export type Group = {
  allowed?: AllowedChanges | null;
  grants: Array<Grant>;
  members: Array<string>;
  name: string;
};

export type GroupSpec = {
  grants?: Array<string>;
};

export type Groups = {
  groups: Array<Group>;
};

export type Growth = {
  points: Array<GrowthPoint>;
  prefix: string;
};

export type GrowthPoint = {
  at_ms: number;
  bytes: number;
};

export type Hold = {
  by: string;
  digest: string;
  repository: string;
  until_ms: number;
};

export type Holds = {
  holds: Array<Hold>;
};

export type ImageComparison = {
  platforms: Array<PlatformComparison>;
};

export type ImageRow = {
  artifact_type?: string | null;
  badges?: Badges | null;
  bytes: number | null;
  complete_in: Array<string>;
  digest: string;
  media_type: string;
  platforms: Array<string>;
  pulled_at_ms: number | null;
  pushed_at_ms: number;
  pushed_by: string;
  repository: string;
  tag: string;
};

export type ImageScan = {
  counts: Array<FindingCount>;
  failed_at_ms: number | null;
  failure: string | null;
  findings: Array<Finding>;
  scanned_at_ms: number | null;
  scanner: string;
};

export type ImageVerdict = {
  counts: Array<FindingCount>;
  decision: PullDecision | null;
  digest: string;
  findings: Array<Finding>;
  is_container_image: boolean | null;
  objection: string | null;
  scanned_at_ms: number | null;
  scanner: string | null;
  scans: Array<ImageScan>;
  signature_error: string | null;
  signers: Array<string>;
};

export type ImageVerdicts = {
  digest: string;
  images: Array<ImageVerdict>;
  reference: string;
  repository: string;
};

export type Images = {
  images: Array<ImageRow>;
  last: string | null;
  staleness_ms: number | null;
};

export type Impact = {
  arbiter?: ArbiterReport | null;
  awaited?: AwaitedImages | null;
  blocked_pulls?: Record<string, string>;
  blocked_pushes: Array<string>;
  blocked_tag_reads: Array<string>;
  consumers: Record<string, PathState>;
  incomplete_images?: Record<string, Array<string>>;
  truncated: boolean;
  unpullable_in_use?: UnpullableInUse | null;
  unpullable_tags: Array<string>;
};

export type Job = {
  consecutive_failures: number;
  last_error: JobFailure | null;
  last_success_ms: number | null;
  name: string;
  region: string | null;
  state: JobState;
};

export type JobFailure = {
  at_ms: number;
  message: string;
};

export type JobState = "ok" | "failing" | "stalled" | "unknown";

export type Jobs = {
  jobs: Array<Job>;
  unreported_regions: Array<string>;
};

export type JoinInvitation = {
  data_regions: FromTo;
  expected_fill: ExpectedFill | null;
  expires_at_ms: number | null;
  failure_tolerance: FromTo;
  is_listed: boolean;
  is_role_open: boolean;
  join: Array<string>;
  needs_own_certificate: boolean;
  quorum: FromTo;
  raft_profile: string;
  region: string;
  registry_tls: boolean;
  role: Role;
  token: string | null;
  voters: FromTo;
  warnings: Array<string>;
};

export type KeptTag = {
  reference: string;
  rule: string;
  until_ms: number | null;
};

export type LastDelivery = {
  at_ms: number;
  event: number;
  image: string | null;
  is_accepted: boolean;
  kind: string | null;
  status: number | null;
};

export type LastDrill = {
  aborted: boolean;
  began_ms: number;
  checks_not_tested: number;
  id: string;
  passed: boolean;
  scenario: string;
};

export type Ldap = {
  base: string;
  bind_dn: string;
  filter: string;
  group_base: string;
  group_filter: string;
  start_tls: boolean;
  urls: Array<string>;
};

export type LdapSpec = {
  base: string;
  bind_dn?: string;
  bind_password?: SecretRef | null;
  filter?: string | null;
  group_base?: string | null;
  group_filter?: string | null;
  start_tls?: boolean;
  urls: Array<string>;
};

export type LostBlob = {
  digest: string;
  images: Array<string>;
  more_images: boolean;
  quarantined: boolean;
  size: number;
};

export type Made = {
  name: string;
  secret?: string | null;
};

export type Maintenance = {
  by: string;
  bytes_per_second?: number | null;
  id: string;
  peer_region?: string | null;
  region: string;
  seconds_left: number;
  what: string;
};

export type MaintenanceWithEffects = {
  by: string;
  bytes_per_second?: number | null;
  effects: Array<string>;
  id: string;
  peer_region?: string | null;
  region: string;
  seconds_left: number;
  what: string;
};

export type MetadataLog = {
  bytes: number;
  bytes_since_snapshot: number;
  node: string;
  region: string;
  snapshot_age_seconds: number | null;
};

export type MetadataVerification = {
  index: number | null;
  nodes: Array<NodeHash>;
  verdict: Verdict;
};

export type MovingBlobs = {
  blobs_left: number;
  bytes_left: number;
  obstacle: string | null;
  to_disk: boolean;
};

export type NameLookup = {
  exists: boolean;
  has_own_host: boolean;
  is_capped: boolean;
  repositories: number;
  suggestion: string | null;
};

export type Node = {
  applied_index: number;
  id: string;
  peer: string;
  role: Role;
  stalled_volumes: Array<StalledVolume>;
  state: State;
};

export type NodeCounts = {
  reading: number;
  total: number;
  unknown: number;
};

export type NodeHash = {
  hash: string | null;
  index: number | null;
  node: string;
  region: string;
  stalled: boolean;
};

export type NodeKeys = {
  is_erased: boolean;
  keys: Array<string> | null;
  node: string;
  region: string;
};

export type NodeLogin = {
  expires_at_ms: number;
  lifetime_seconds: number;
  patterns: Record<string, Array<string>>;
  problem: string | null;
};

export type NodeRelease = {
  node: string;
  reads: number | null;
  region: string;
  release: string;
};

export type NodeSetup = {
  address: string | null;
  hosts: Array<string>;
  mirrors: Array<string>;
  pull_secrets: Array<SecretProblem>;
  servers: Array<string>;
  survey?: NodeSurvey | null;
  unlisted?: Array<string>;
};

export type NodeSurvey = {
  counts: NodeCounts | null;
  files: Files;
  login?: NodeLogin | null;
  sources: Record<string, Array<string | null>>;
};

export type ObjectStorage = {
  delete: StoreOperation;
  ownership_conflict: string | null;
  read: StoreOperation;
  write: StoreOperation;
};

export type OddFile = {
  digest: string;
  what: string;
};

export type Origin = "imported" | "pushed" | "cached" | "unknown";

export type Outcome = "done" | "denied" | "failed";

export type ParentIndex = {
  digest: string;
  tags: Array<string>;
};

export type PathProbe = {
  address: string;
  error: string | null;
  region: string | null;
  shared: boolean;
};

export type PathReport = {
  nodes?: NodeSetup | null;
  probes: Array<PathProbe>;
};

export type PathState = "none" | "unknown" | "shared" | "direct";

export type PendingJoin = {
  has_certificate: boolean;
  region: string;
  role: Role;
};

export type Pinned = {
  digest: string;
  reference: string;
  regions: Array<PinnedRegion>;
  repository: string;
};

export type PinnedRegion = {
  blobs: number;
  bytes: number;
  name: string;
};

export type Place = {
  latitude: number;
  longitude: number;
};

export type Placed = {
  place: Place | null;
  region: string;
};

export type PlannedDeletion = {
  due_at_ms: number | null;
  reference: string;
};

export type PlatformComparison = {
  current: string | null;
  error: string | null;
  layers: Array<ComparedLayer>;
  platform: string | null;
  previous: string | null;
  settings: Array<ComparedSetting>;
};

export type Policies = {
  defaults: Record<string, unknown>;
  policies: Array<Policy>;
  staleness_ms: number | null;
};

export type Policy = {
  prefix: string;
  set: Record<string, unknown>;
};

export type PolicyAt = {
  editable_keys: Array<string>;
  effective: Record<string, PolicyValue>;
  prefix: string;
  preview?: PolicyChange | null;
  set: Record<string, unknown>;
  staleness_ms: number | null;
};

export type PolicyChange = {
  before: Record<string, unknown>;
  closed_prefixes?: Array<string>;
  deletions?: DeletionPreview | null;
  effective: Record<string, PolicyValue>;
  prefix: string;
  set: Record<string, unknown>;
  warnings: Array<string>;
};

export type PolicySpec = {
  ack?: string | number | boolean;
  "anonymous-from"?: string | number | boolean;
  bin?: string | number | boolean;
  copies?: string | number | boolean;
  delegate?: string | number | boolean;
  excepted?: string | number | boolean;
  findings?: string | number | boolean;
  frozen?: string | number | boolean;
  immutable?: string | number | boolean;
  keep?: string | number | boolean;
  "min-age"?: string | number | boolean;
  "on-unmet"?: string | number | boolean;
  quota?: string | number | boolean;
  "quota-tags"?: string | number | boolean;
  regions?: string | number | boolean;
  scanners?: string | number | boolean;
  "signed-by"?: string | number | boolean;
  sparse?: string | number | boolean;
  "tag-reads"?: string | number | boolean;
  unsigned?: string | number | boolean;
  untagged?: string | number | boolean;
  visibility?: string | number | boolean;
};

export type PolicyValue = {
  from: string | null;
  value: unknown;
};

export type PreferredLeader = {
  region: string | null;
  warnings: Array<string>;
};

export type PrefixReclaimed = {
  region: string;
};

export type PrefixUsage = {
  blobs: number;
  bytes: number;
  prefix: string;
  quota_bytes: number | null;
  quota_tags: number | null;
  tags: number;
};

export type Probe = {
  index: number;
};

export type ProbePlan = {
  lineage: string;
  targets: Record<string, ProbeTarget>;
};

export type ProbeTarget = {
  blob: string | null;
  manifest: string;
  repository: string;
};

export type Provider = {
  claims: Record<string, string>;
  cli_client_id: string | null;
  client_id: string;
  groups: Record<string, Array<string>>;
  groups_claim: string;
  groups_separator: string | null;
  has_ca: boolean;
  has_secret: boolean;
  issuer: string;
  ldap: Ldap | null;
  name: string;
  name_claim: string;
  people: number;
  scopes: Array<string>;
  stay_seconds: number;
  title: string;
};

export type ProviderSpec = {
  ca?: string;
  claims?: Record<string, string>;
  cli_client_id?: string;
  cli_client_secret?: SecretRef | null;
  client_id?: string;
  client_secret?: SecretRef | null;
  from?: Array<string> | null;
  groups?: Record<string, Array<string>>;
  groups_claim?: string | null;
  groups_separator?: string;
  groups_url?: string;
  issuer?: string;
  ldap?: LdapSpec | null;
  name_claim?: string | null;
  scopes?: Array<string> | null;
  stay?: string | null;
  title?: string;
};

export type ProviderTest = {
  ambiguous_groups: Array<string>;
  callbacks: Array<string>;
  has_device_flow: boolean;
  name: string;
  why: string | null;
};

export type ProviderWithEffects = {
  claims: Record<string, string>;
  cli_client_id: string | null;
  client_id: string;
  effects: Array<string>;
  groups: Record<string, Array<string>>;
  groups_claim: string;
  groups_separator: string | null;
  has_ca: boolean;
  has_secret: boolean;
  issuer: string;
  ldap: Ldap | null;
  name: string;
  name_claim: string;
  people: number;
  scopes: Array<string>;
  stay_seconds: number;
  title: string;
};

export type Providers = {
  from: Record<string, Array<string>>;
  providers: Array<Provider>;
};

export type PullDecision = "allow" | "warn" | "deny" | "unavailable";

export type PullRow = {
  account: string;
  checks: number;
  count: number;
  day_ms: number;
  digest: string;
  last_address: string | null;
  last_at_ms: number;
  region: string;
  repository: string;
  subject: string;
};

export type Pulls = {
  digest: string | null;
  gaps: Array<string>;
  note: string | null;
  pulls: Array<PullRow>;
  refused: Array<RefusedRow>;
};

export type Referrer = {
  annotations: Record<string, string>;
  artifact_type: string;
  digest: string;
};

export type RefusedRow = {
  account: string;
  checks: number;
  count: number;
  day_ms: number;
  digest: string;
  last_address: string | null;
  last_at_ms: number;
  reason: string;
  region: string;
  repository: string;
  subject: string;
};

export type Region = {
  applied_index: number;
  blobs_held: number;
  blobs_missing: number;
  blobs_on_disk?: boolean | null;
  bytes_held: number;
  catching_up?: CatchingUp | null;
  disk_free: number | null;
  disk_total: number | null;
  first_fill?: FirstFill | null;
  in_bucket: boolean;
  lag: number;
  metadata_disk_free: number | null;
  metadata_disk_total: number | null;
  moving?: MovingBlobs | null;
  name: string;
  nodes: Array<Node>;
  object_storage?: ObjectStorage | null;
  out_of_service?: string | null;
  place: Place | null;
  role: Role;
  round_trip_ms: number | null;
  round_trips_ms: Record<string, number>;
  scrub?: ScrubState | null;
  share?: Share | null;
  sole_copies: number;
  state: State;
  version: string;
};

export type RegionBlobStore = {
  region: string;
  url: string;
};

export type RegionChanged = {
  data_regions: FromTo;
  failure_tolerance: FromTo;
  quorum: FromTo;
  region: string;
  voters: FromTo;
  warnings: Array<string>;
};

export type RegionFiles = {
  counts: FileCounts | null;
  error: string | null;
  name: string;
  node: string;
  odd: Array<OddFile>;
};

export type RegionGarbage = {
  error: string | null;
  goes: GarbageCount | null;
  grace_seconds: number | null;
  more: boolean;
  name: string;
  node: string;
  obstacle: string | null;
  stays: Array<GarbageStays>;
  things: Array<GarbageThing>;
};

export type RegionMember = {
  applied_index: number;
  becomes: Role | null;
  blobs_held: number;
  blobs_missing: number;
  blobs_on_disk?: boolean | null;
  bytes_held: number;
  catching_up?: CatchingUp | null;
  disk_free: number | null;
  disk_total: number | null;
  drain: Drain | null;
  first_fill?: FirstFill | null;
  in_bucket: boolean;
  lag: number;
  leads: boolean;
  metadata_disk_free: number | null;
  metadata_disk_total: number | null;
  moving?: MovingBlobs | null;
  name: string;
  nodes: Array<Node>;
  object_storage?: ObjectStorage | null;
  out_of_service?: string | null;
  place: Place | null;
  removing: boolean;
  role: Role;
  round_trip_ms: number | null;
  round_trips_ms: Record<string, number>;
  scrub?: ScrubState | null;
  share?: Share | null;
  sole_copies: number;
  state: State;
  version: string;
};

export type RegionRisk = {
  blocked_pulls?: Record<string, string>;
  blocked_pushes: Array<string>;
  blocked_tag_reads: Array<string>;
  consumers: Record<string, PathState>;
  lose: string;
  now?: Impact | null;
  single_copy_blobs: number;
  single_copy_bytes: number;
  staleness_ms: number | null;
  truncated: boolean;
  unavailable?: Array<string>;
  unknown?: boolean;
  unpullable_in_use?: UnpullableInUse | null;
  unpullable_tags: Array<string>;
};

export type RegionScrub = {
  awaited: number;
  error: string | null;
  last: ScrubPass | null;
  lost: number;
  lost_blobs: Array<LostBlob>;
  name: string;
  next_in_seconds: number | null;
  node: string;
  quarantine_bytes: number;
  quarantine_files: number;
  running: ScrubPass | null;
  waiting: number;
};

export type Regions = {
  awaited: Array<string>;
  pending_joins: Array<PendingJoin>;
  regions: Array<RegionMember>;
  registry_urls: Record<string, Array<string>>;
  remote_regions: Record<string, number>;
  survivors: Array<string>;
  witness_urls?: Record<string, Array<string>>;
};

export type RegistryAddresses = {
  cluster_id: string;
  is_current: boolean;
  regions: Record<string, Array<string>>;
  unreachable: Array<string>;
  urls: Array<string>;
};

export type RejectedEvent = {
  digest: string;
  kind: string;
  number: number;
  rejected_at_ms: number;
  repository: string;
  response: string;
  tag: string | null;
};

export type RejectedEvents = {
  events: Array<RejectedEvent>;
};

export type Removal = {
  applied_index: number;
  becomes: Role | null;
  blobs_held: number;
  blobs_missing: number;
  blobs_on_disk?: boolean | null;
  bytes_held: number;
  catching_up?: CatchingUp | null;
  data_regions: FromTo;
  disk_free: number | null;
  disk_total: number | null;
  drain: Drain | null;
  failure_tolerance: FromTo;
  first_fill?: FirstFill | null;
  in_bucket: boolean;
  lag: number;
  leads: boolean;
  lost_blobs: number;
  lost_bytes: number;
  metadata_disk_free: number | null;
  metadata_disk_total: number | null;
  moving?: MovingBlobs | null;
  name: string;
  nodes: Array<Node>;
  object_storage?: ObjectStorage | null;
  out_of_service?: string | null;
  place: Place | null;
  quorum: FromTo;
  refused: string | null;
  removing: boolean;
  role: Role;
  round_trip_ms: number | null;
  round_trips_ms: Record<string, number>;
  scrub?: ScrubState | null;
  share?: Share | null;
  sole_copies: number;
  state: State;
  version: string;
  voters: FromTo;
  waits_for: Array<string>;
  warnings: Array<string>;
};

export type Repair = {
  blobs_left: number;
  bytes_left: number;
  bytes_per_second: number;
  eta_seconds: number | null;
};

export type Replacement = {
  is_awaited: boolean;
  is_member: boolean;
  keeps_settings: boolean;
  needs_approval: boolean;
  needs_token: boolean;
  role: Role;
};

export type ReplicationDirection = "import" | "export";

export type ReplicationRule = {
  bytes_per_second: number | null;
  ca: string | null;
  cron: string | null;
  direction: ReplicationDirection;
  every_seconds: number | null;
  except: Array<string>;
  flatten: number;
  labels: Array<string>;
  name: string;
  only: Array<string>;
  only_new: boolean;
  overwrite: boolean;
  paused: boolean;
  platforms: Array<string>;
  prefix: string;
  region: string | null;
  remote: string;
  repositories: Array<string>;
  status: Transfer;
  user: string | null;
};

export type ReplicationRules = {
  rules: Array<ReplicationRule>;
};

export type ReplicationSpec = {
  bandwidth?: string | null;
  ca?: string;
  cron?: string;
  direction: ReplicationDirection | null;
  every?: string | null;
  except?: Array<string>;
  flatten?: number;
  labels?: Array<string>;
  only?: Array<string>;
  only_new?: boolean;
  overwrite?: boolean;
  password?: SecretRef | null;
  paused?: boolean | null;
  platforms?: Array<string>;
  prefix?: string;
  region?: string;
  remote: string;
  repositories?: Array<string>;
  user?: string;
};

export type Report = {
  coverage: Coverage | null;
  denied: number | null;
  name: string;
  overdue: boolean;
  paths: ConsumerPaths | null;
  references: number;
  reported_at_ms: number | null;
  reporter: string;
  warm_regions: Array<string>;
};

export type ReportChange = {
  accepts_running: boolean;
  added: number;
  effects: Array<string>;
  ignored: number;
  ignored_images: Array<string>;
  in_grace: number;
  name: string;
  probe?: ProbePlan | null;
  references: number;
  removed: number;
};

export type ReportedProblem = {
  clusters: Array<string>;
  detail: string;
  image: string;
  problem: string;
};

export type Reports = {
  last: string | null;
  problems: Array<ReportedProblem>;
  reports: Array<Report>;
  staleness_ms: number | null;
};

export type Repositories = {
  last: string | null;
  repositories: Array<RepositoryRow>;
  staleness_ms: number | null;
};

export type RepositoryRow = {
  bytes: number | null;
  description: string;
  is_public: boolean;
  manifests: number;
  name: string;
  pulled_at_ms: number | null;
  pushed_at_ms: number | null;
  tag_count: number | null;
};

export type RepositoryShown = {
  allowed: AllowedActions;
  description: string;
  has_anonymous_networks: boolean;
  is_frozen: boolean;
  is_public: boolean;
  last: string | null;
  manifests: number;
  name: string;
  pulled_at_ms: number | null;
  pushed_at_ms: number | null;
  staleness_ms: number | null;
  tags: Array<ImageRow>;
};

export type RestoredWithEffects = {
  effects: Array<string>;
  expiring: Array<string>;
  from: string | null;
  manifests: Array<string>;
  missing: Array<string>;
  repository: string;
  tags: Array<string>;
  to: string | null;
};

export type RetentionOf = {
  from: string | null;
  keep: string;
  repository: string;
  tags: Array<RetentionTag>;
};

export type RetentionPlan = {
  allows_concurrent_runs: boolean;
  going: number;
  is_much: boolean;
  prefix: string;
  repositories: Array<RetentionOf>;
  tags: number;
  untagged: Array<UntaggedImage>;
};

export type RetentionTag = {
  digest: string;
  index: number;
  pulled_at_ms: number;
  rule: string | null;
  tag: string;
  until_ms: number | null;
};

export type Risk = {
  now: Impact;
  regions: Array<RegionRisk>;
  shared_stores: Array<StoreLoss>;
  unmet_pushes: Array<UnmetPush>;
} | RegionRisk;

export type RobotSpec = {
  expires?: string | null;
  from?: Array<string> | null;
  grants?: Array<string>;
  secret?: SecretRef | null;
};

export type Role = "voter" | "learner" | "witness" | "standby";

export type Rollout = {
  is_slow: boolean;
  not_tested?: Array<string>;
  phase: RolloutPhase;
  region: string;
  regressions: Array<string>;
  revision: string;
  since: number;
};

export type RolloutPhase = "verifying" | "accepted" | "failed";

export type Scanner = {
  account: string | null;
  has_ca: boolean;
  name: string;
  prefix: string;
  registry: string;
  registry_fixed: boolean;
  status: ScannerStatus | null;
  url: string;
};

export type ScannerSpec = {
  authorization?: SecretRef | null;
  ca?: string;
  prefix?: string | null;
  registry?: string | null;
  url: string;
};

export type ScannerStatus = {
  failed: number;
  failing: boolean;
  last_error: string | null;
  last_error_at_ms: number | null;
  old_database_at_ms: number | null;
  queued: number;
  reachable: boolean;
};

export type ScannerTest = {
  name: string;
  scanner: string | null;
  why: string | null;
};

export type ScannerWithEffects = {
  account: string | null;
  effects: Array<string>;
  has_ca: boolean;
  name: string;
  prefix: string;
  registry: string;
  registry_fixed: boolean;
  status: ScannerStatus | null;
  url: string;
};

export type Scanners = {
  scanners: Array<Scanner>;
};

export type Scenario = "leader-move" | "region-drain" | "partition" | "region-down" | "broken-link" | "slow-link" | "stalled-disk";

export type ScrubPass = {
  asked: boolean;
  began_ms: number;
  bytes: number;
  bytes_all: number;
  bytes_per_second: number;
  corrupt: number;
  dropped: number;
  ended_ms: number | null;
  files: number;
  files_all: number;
  healed: number;
  mended: number;
  missing: number;
  number: number;
  percent: number;
  unread: number;
};

export type ScrubReport = {
  regions: Array<RegionScrub>;
};

export type ScrubState = {
  last_complete_ms: number | null;
  lost: number;
  percent: number | null;
  waiting: number;
};

export type SearchResults = {
  images: Array<FoundImage>;
  in_use?: Record<string, Array<string>>;
  last: string | null;
  oldest_scan_at_ms: number | null;
  staleness_ms: number | null;
};

export type SecretProblem = {
  namespace: string;
  problem: string;
  stops_pulls: boolean;
};

export type SecretRef = {
  env?: string | null;
  file?: string | null;
  optional?: boolean;
  remove?: boolean;
};

export type Secrets = {
  is_finished: boolean;
  key: string | null;
  needed_keys: Array<string>;
  nodes: Array<NodeKeys>;
};

export type SecretsWithEffects = {
  effects: Array<string>;
  is_finished: boolean;
  key: string | null;
  needed_keys: Array<string>;
  nodes: Array<NodeKeys>;
};

export type Service = {
  causes: Array<string>;
  pull_causes: Array<string>;
  pulls: Availability;
  pushes: Availability;
};

export type Session = {
  account: WhoAmI | null;
  external_url: string | null;
};

export type Share = {
  behind_seconds: number | null;
  pending_blobs: number;
  pending_bytes: number;
  ratio: number;
  stored_blobs: number;
  total_blobs: number;
};

export type SignInChoice = {
  name: string;
  title: string;
};

export type SignInChoices = {
  providers: Array<SignInChoice>;
};

export type SignerList = {
  newest_authority_ms: Record<string, number>;
  signers: Record<string, SignerSpec>;
  sole_signer_of?: Record<string, Array<string>>;
};

export type SignerListWithEffects = {
  effects: Array<string>;
  newest_authority_ms: Record<string, number>;
  signers: Record<string, SignerSpec>;
  sole_signer_of?: Record<string, Array<string>>;
};

export type SignerSpec = {
  identity?: string;
  issuer?: string;
  prefix?: string;
  provenance?: boolean;
  source_repository?: string;
  trusted_root?: string;
};

export type SigningKey = {
  created_at_ms: number;
  kid: string;
  retired_at_ms: number | null;
};

export type SigningKeys = {
  keys: Array<SigningKey>;
};

export type StalledVolume = {
  directory: string | null;
  kind: VolumeKind;
};

export type State = "up" | "draining" | "joining" | "unreachable";

export type StateHash = {
  hash: string;
  index: number;
};

export type Status = {
  arbiter?: ArbiterReport | null;
  broken_links: Array<BrokenLink>;
  cluster_id: string;
  conditions: Array<Condition> | null;
  expiries: Array<Expiry>;
  failure_tolerance: number;
  healthy: boolean;
  last_backup_ms: number | null;
  last_drills: Record<string, LastDrill | null>;
  last_metadata_backup_ms: number | null;
  leader: string | null;
  lineage: string;
  metadata_logs: Array<MetadataLog>;
  preferred_leader: string | null;
  pulls: Availability | null;
  pushes: Availability | null;
  reasons: Array<string>;
  refused_drills?: Record<string, LastDrill>;
  region: string | null;
  regions: Array<Region>;
  remote_regions: Record<string, number>;
  repair?: Repair | null;
  rollouts?: Array<Rollout>;
  serving: Record<string, Service>;
  state_hash: StateHash;
  term: number;
  tolerance_caveats: Array<string>;
  traffic: Array<Traffic>;
  under_replicated_blobs: number;
  under_replicated_since_index?: number | null;
  unhealthy_jobs: Array<string>;
  unmet_pushes: number;
  warnings: Array<string>;
  writable: boolean;
};

export type StepResult = "passed" | "failed" | "not_tested";

export type StoreLoss = {
  arbiter?: ArbiterReport | null;
  awaited?: AwaitedImages | null;
  blocked_pulls?: Record<string, string>;
  blocked_pushes: Array<string>;
  blocked_tag_reads: Array<string>;
  consumers: Record<string, PathState>;
  incomplete_images?: Record<string, Array<string>>;
  regions: Array<string>;
  store: string;
  truncated: boolean;
  unpullable_in_use?: UnpullableInUse | null;
  unpullable_tags: Array<string>;
};

export type StoreOperation = {
  last_error: string | null;
  last_error_ms: number | null;
  state: StoreState;
};

export type StoreRequest = {
  to: string;
};

export type StoreState = "ok" | "failing" | "unknown";

export type SyncDirection = "import" | "export";

export type SyncState = {
  absent_platforms: Array<string>;
  block: string | null;
  cached: Array<string>;
  can_record: boolean;
  children: Array<string> | null;
  digest: string | null;
  has_upstream: boolean;
  history: Array<string>;
  is_binned: boolean;
  is_blocked: boolean;
  is_leftover: boolean;
  is_partial: boolean;
  is_recorded: boolean;
  missing: Array<string>;
  moved_since_sync: boolean;
  needs_import: boolean;
  omitted_layers: Array<string>;
  origin: Origin;
  peer_is_upstream: boolean;
  pending_export: string | null;
  pending_import: string | null;
  synced: string | null;
};

export type SyncedDigest = {
  digest: string;
  pending?: SyncDirection | null;
};

export type TagHistory = {
  moves: Array<TagMove>;
  repository: string;
  staleness_ms: number | null;
  tag: string;
};

export type TagMove = {
  at_ms: number | null;
  by: string;
  digest: string | null;
  how: string;
  is_there: boolean;
  region: string | null;
};

export type TestedAddress = {
  from: string;
  reason: string | null;
  result: ConnectionResult;
  to: string;
  url: string;
};

export type TestedConnection = {
  from: string;
  reason: string | null;
  result: ConnectionResult;
  to: string;
};

export type Traffic = {
  bytes: number;
  from: string;
  incomplete: boolean;
  saved_bytes: number | null;
  to: string;
};

export type Transfer = {
  at_ms: number;
  by: string;
  has_failed: boolean;
  is_overdue: boolean;
  last_success_ms: number | null;
  name: string;
  next_run_ms: number | null;
  region: string | null;
  report: TransferReport;
  rule: string | null;
};

export type TransferDifference = {
  image: string;
  why: string;
};

export type TransferReport = {
  bytes: number;
  copied: number;
  differences: Array<TransferDifference>;
  different: number;
  error: string | null;
  every_seconds: number | null;
  images: number;
  is_running: boolean;
  next_run_seconds: number | null;
  same: number;
  seconds: number;
};

export type Transfers = {
  transfers: Array<Transfer>;
};

export type UnmetPush = {
  blobs_short: number;
  digest: string;
  repository: string;
};

export type UnpullableInUse = {
  count: number;
  images: Record<string, Array<string>>;
};

export type UntaggedImage = {
  digest: string;
  repository: string;
  seconds_left: number | null;
  tags: Array<string>;
};

export type UntaggedManifest = {
  digest: string;
  pushed_at_ms: number;
  seconds_left: number | null;
};

export type UntaggedManifests = {
  days: number | null;
  last: string | null;
  manifests: Array<UntaggedManifest>;
  repository: string;
  staleness_ms: number | null;
};

export type UntaggedUse = {
  bytes: number;
  images: number;
};

export type UntestedCheck = {
  detail: string;
  what: string;
};

export type Upgrade = {
  can_raise_to: number | null;
  changes: Array<string>;
  cluster_version: number;
  nodes: Array<NodeRelease>;
  notes: Array<string>;
  obstacles: Array<string>;
};

export type UploadUse = {
  account: string;
  bytes: number;
  count: number;
  repository: string;
};

export type Upstream = {
  acr: boolean;
  address: string;
  allow: Array<string>;
  allowances: Array<Allowance>;
  cache_running: boolean;
  ecr: boolean;
  ecr_endpoint: string | null;
  ecr_region: string | null;
  has_ca: boolean;
  keep_seconds: number | null;
  max_bytes: number | null;
  mirrors: Array<string>;
  name: string;
  needs_login: boolean;
  open: boolean;
  pins: Array<UpstreamPin>;
  platforms: Array<string>;
  prefix: string;
  registry: string;
  tag_age_seconds: number | null;
  token_hosts: Array<string>;
  trouble: string | null;
  user: string | null;
};

export type UpstreamErrors = {
  errors: Record<string, string> | null;
  region: string;
};

export type UpstreamPin = {
  image: string;
  platforms: Array<string>;
};

export type UpstreamRemovedWithEffects = {
  effects: Array<string>;
  name: string;
  prefix: string;
};

export type UpstreamSpec = {
  acr?: boolean;
  address?: string | null;
  allow?: Array<string>;
  ca?: string;
  cache_running?: boolean;
  ecr?: boolean;
  ecr_endpoint?: string;
  ecr_region?: string;
  keep?: string | null;
  max_size?: string | null;
  mirrors?: Array<string>;
  needs_login?: boolean;
  open?: boolean;
  password?: SecretRef | null;
  pins?: Array<UpstreamPin>;
  platforms?: Array<string>;
  prefix?: string | null;
  registry: string;
  tag_age?: string | null;
  token_hosts?: Array<string>;
  user?: string;
};

export type UpstreamTest = {
  name: string;
  steps: Array<UpstreamTestStep>;
  why: string | null;
};

export type UpstreamTestStep = {
  detail: string;
  result: StepResult;
  step: string;
};

export type UpstreamWithEffects = {
  acr: boolean;
  address: string;
  allow: Array<string>;
  allowances: Array<Allowance>;
  cache_running: boolean;
  ecr: boolean;
  ecr_endpoint: string | null;
  ecr_region: string | null;
  effects: Array<string>;
  has_ca: boolean;
  keep_seconds: number | null;
  max_bytes: number | null;
  mirrors: Array<string>;
  name: string;
  needs_login: boolean;
  open: boolean;
  pins: Array<UpstreamPin>;
  platforms: Array<string>;
  prefix: string;
  registry: string;
  tag_age_seconds: number | null;
  token_hosts: Array<string>;
  trouble: string | null;
  user: string | null;
};

export type Upstreams = {
  regions: Array<UpstreamErrors>;
  upstreams: Array<Upstream>;
};

export type Usage = {
  is_counting: boolean;
  last: string | null;
  prefixes: Array<PrefixUsage>;
  untagged: Record<string, UntaggedUse>;
};

export type UserSpec = {
  expires?: string | null;
  from?: Array<string> | null;
  grants?: Array<string>;
  groups?: Array<string>;
  password?: SecretRef | null;
};

export type Verdict = "equal" | "different" | "unknown";

export type VolumeKind = "blobs" | "metadata";

export type VolumeUse = {
  blobs: number;
  free: number;
  incoming: number;
  other: number;
  quarantine: number;
  reserved: number;
  total: number;
  uploads: Array<UploadUse>;
};

export type VulnerabilityStatus = "affected" | "truncated" | "scan_failed" | "not_scanned";

export type WaitEnded = {
  region: string;
  was_waiting: boolean;
};

export type Webhook = {
  events: Array<string>;
  format: string;
  has_authorization: boolean;
  has_ca: boolean;
  is_paused: boolean;
  is_signed: boolean;
  last_delivery: LastDelivery | null;
  name: string;
  next_event: number;
  prefix: string;
  registry: string;
  rejected_events: number;
  trouble: WebhookTrouble | null;
  url: string;
};

export type WebhookDelivery = {
  error: string | null;
  response: string;
  status: number | null;
};

export type WebhookSpec = {
  authorization?: SecretRef | null;
  ca?: string;
  events?: Array<string>;
  format?: string | null;
  prefix?: string | null;
  registry?: string | null;
  secret?: SecretRef | null;
  secret_url?: SecretRef | null;
  url?: string;
};

export type WebhookTrouble = {
  answer: string;
  at_ms: number;
  tries: number;
};

export type Webhooks = {
  first_event: number;
  next_event: number;
  records_deliveries: boolean;
  webhooks: Array<Webhook>;
};

export type Where = {
  absent_platforms?: Array<string>;
  digest: string;
  in_use?: Record<string, Array<string>>;
  reference: string;
  regions: Array<WhereRegion>;
  repository: string;
  staleness_ms: number | null;
};

export type WhereRegion = {
  blobs_held: number;
  blobs_total: number;
  bytes_held: number;
  bytes_total: number;
  counted: number;
  excluded?: boolean;
  name: string;
  no_replica_reason?: string | null;
  pending?: boolean;
  state: Extent;
  unconfirmed: boolean;
};

export type WhoAmI = {
  administers: Array<string>;
  grants: Array<Grant>;
  groups: Array<string>;
  kind: string | null;
  may_read_audit: boolean;
  name: string;
  permissions: Array<Grant>;
};
