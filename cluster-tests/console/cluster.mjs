// Three regions as operators start them, and images as people push them.

import { spawn } from 'node:child_process';
import { createHash, randomBytes } from 'node:crypto';
import { mkdtemp, readFile, rm } from 'node:fs/promises';
import { createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

export const PROGRAM = process.env.ROADSTEAD ?? new URL('../../target/debug/roadstead', import.meta.url).pathname;
/// The names say where they are.
export const REGIONS = ['eu-west', 'us-east', 'ap-south'];

async function isFree(port) {
  const server = createServer();
  const opened = await new Promise(told => server.once('error', () => told(false)).listen(port, '127.0.0.1', () => told(true)));
  if (opened) await new Promise(closed => server.close(closed));
  return opened;
}

/// `count` ports in a row for registries, for peers and for operators above them.
export async function freePorts(count) {
  for (;;) {
    const first = 20000 + 40 * Math.floor(Math.random() * 300);
    const needed = [0, 10, 20].flatMap(kind => Array.from({ length: count + 1 }, (_, n) => first + kind + n));
    if ((await Promise.all(needed.map(isFree))).every(Boolean)) return first;
  }
}

export async function until(what, good, patience = 60_000) {
  const end = Date.now() + patience;
  for (;;) {
    const found = await good();
    if (found) return found;
    if (Date.now() > end) throw new Error(`waited ${patience / 1000} s for ${what}`);
    await new Promise(next => setTimeout(next, 100));
  }
}

export class Cluster {
  nodes = {};

  /** `env` holds further environment variables for every node. */
  constructor(env = {}) {
    this.env = env;
  }

  /// The first region.
  async begin() {
    this.dir = await mkdtemp(join(tmpdir(), 'roadstead-console-'));
    this.port = await freePorts(REGIONS.length);
    const [first] = REGIONS;
    this.serve(first, '--bootstrap');
    const password = join(this.dir, first, 'admin-password');
    this.password = await until('the first password', () => readFile(password, 'utf8').then(text => text.trim(), () => null));
    await this.healthy(1);
  }

  /// The others.
  async grow(patience) {
    for (const region of REGIONS.slice(1)) {
      const { token, join } = await this.api('POST', `/regions/${region}/join-token`, { role: 'voter' });
      this.serve(region, '--join-token', token, ...join.flatMap(address => ['--join', address]));
      await this.healthy(REGIONS.indexOf(region) + 1, patience);
    }
  }

  healthy(regions, patience) {
    return until(`${regions} regions`, async () => {
      const status = await this.api('GET', '/status').catch(() => null);
      return status?.healthy && !status.under_replicated_blobs
        && status.regions.filter(region => region.state === 'up' && region.role === 'voter').length === regions;
    }, patience);
  }

  /// Starts the node of a region, for the first time or again. Peers listen as on machines of their own: so
  /// the cluster has certificates.
  serve(region, ...more) {
    const port = this.port + REGIONS.indexOf(region);
    this.run(region, ['serve', '--region', region, '--data-dir', join(this.dir, region), '--registry-listen', `127.0.0.1:${port}`,
      '--peer-listen', `0.0.0.0:${port + 10}`, '--peer-advertise', `127.0.0.1:${port + 10}`, '--ops-listen', `127.0.0.1:${port + 20}`, ...more]);
  }

  run(region, args) {
    const node = spawn(PROGRAM, args.map(String), { stdio: 'ignore', env: { ...process.env, ROADSTEAD_SECRETS__ALLOW_UNENCRYPTED: 'true', ...this.env } });
    node.ended = new Promise(ended => node.once('exit', ended));
    this.nodes[region] = node;
  }

  /// As a power cut.
  async lose(region) {
    this.nodes[region].kill('SIGKILL');
    await this.nodes[region].ended;
  }

  async stop() {
    const nodes = Object.values(this.nodes);
    for (const node of nodes) node.kill();
    await Promise.all(nodes.map(node => node.ended));
    await rm(this.dir, { recursive: true });
  }

  url(region = 0) {
    return `http://127.0.0.1:${this.port + region}`;
  }

  async ask(method, path, body, headers = {}, region = 0) {
    const login = Buffer.from(`admin:${this.password}`).toString('base64');
    const answer = await fetch(this.url(region) + path, { method, body, headers: { authorization: `Basic ${login}`, ...headers } });
    if (!answer.ok) throw new Error(`${method} ${path}: ${answer.status} ${await answer.text()}`);
    return answer;
  }

  api(method, path, body) {
    const json = body && JSON.stringify(body);
    return this.ask(method, `/api/v1${path}`, json, json && { 'content-type': 'application/json' }).then(told => told.json());
  }

  async blob(repository, bytes, mediaType) {
    const digest = `sha256:${createHash('sha256').update(bytes).digest('hex')}`;
    await this.ask('POST', `/v2/${repository}/blobs/uploads/?digest=${digest}`, bytes);
    return { mediaType, digest, size: bytes.length };
  }

  async manifest(repository, reference, manifest) {
    const bytes = Buffer.from(JSON.stringify({ schemaVersion: 2, ...manifest }));
    const digest = `sha256:${createHash('sha256').update(bytes).digest('hex')}`;
    await this.ask('PUT', `/v2/${repository}/manifests/${reference ?? digest}`, bytes, { 'content-type': manifest.mediaType });
    return { mediaType: manifest.mediaType, digest, size: bytes.length };
  }

  /// An image of two layers for one platform, named by its digest unless there is a tag.
  async image(repository, { tag, architecture = 'amd64', annotations, size = 20_000 } = {}) {
    const step = (created_by, more) => ({ created: '2026-12-01T08:00:00Z', created_by, ...more });
    const layers = [];
    for (const part of [3, 1]) {
      layers.push(await this.blob(repository, randomBytes(part * size), 'application/vnd.oci.image.layer.v1.tar+gzip'));
    }
    const config = await this.blob(repository, Buffer.from(JSON.stringify({
      created: '2026-12-01T08:00:00Z', architecture, os: 'linux',
      config: { Entrypoint: ['/app/serve'], User: '1000', Env: ['PORT=8080'], ExposedPorts: { '8080/tcp': {} }, Labels: { team: 'shop' } },
      rootfs: { type: 'layers', diff_ids: layers.map(layer => layer.digest) },
      history: [step('ADD base.tar /'), step('ENV PORT=8080', { empty_layer: true }), step('COPY app /app')],
    })), 'application/vnd.oci.image.config.v1+json');
    return this.manifest(repository, tag, { mediaType: 'application/vnd.oci.image.manifest.v1+json', config, layers, annotations });
  }

  /// What a company's registry has: an image for two platforms with its signature, some others, one of which
  /// is kept in one region only, and accounts.
  async fill() {
    for (const key of ['ack', 'copies']) await this.api('PUT', '/policies/data', { [key]: '1' });
    // Nobody pulls from it, so nobody asks it.
    await this.api('PUT', '/upstreams/hub', { registry: 'docker.io', allow: ['library/*'], keep_seconds: 30 * 86400, max_bytes: 500 * 2 ** 30 });
    await this.api('PUT', '/accounts/deploy', { kind: 'token', grants: [{ grant: 'shop/*:pull' }] });
    await this.api('PUT', '/accounts/nora', { kind: 'user', password: 'a password of hers', grants: [{ grant: 'shop/*:push,pull' }] });
    const annotations = { 'org.opencontainers.image.description': 'The shop that customers see' };
    const manifests = [];
    for (const architecture of ['amd64', 'arm64']) {
      const image = await this.image('shop/web', { architecture });
      manifests.push({ ...image, platform: { os: 'linux', architecture } });
    }
    const index = { mediaType: 'application/vnd.oci.image.index.v1+json', manifests, annotations };
    const subject = await this.manifest('shop/web', 'v1.4.0', index);
    const empty = await this.blob('shop/web', Buffer.from('{}'), 'application/vnd.oci.empty.v1+json');
    await this.manifest('shop/web', undefined, { mediaType: 'application/vnd.oci.image.manifest.v1+json',
      artifactType: 'application/vnd.dev.cosign.artifact.sig.v1+json', config: empty, layers: [empty], subject });
    for (const [name, tag] of [['shop/payments', 'v2.0.1'], ['shop/payments', 'v2.0.2'], ['tools/ci', 'latest'], ['data/reports', '2026-12']]) {
      await this.image(name, { tag });
    }
    await this.healthy(Object.keys(this.nodes).length);
  }
}
