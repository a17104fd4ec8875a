// Speaks to the region that served this page, and to nobody else.

import { useEffect, useReducer, useState } from './vendor/preact-htm.js';

class Problem extends Error {
  constructor(status, message, next, code) {
    super(message);
    Object.assign(this, { status, next, code });
  }
}

/** The URL for the commands that users copy: the cluster's shared name, or else the address of this page. */
export let registryUrl = new URL(location.origin);

/** Returns the account of the session, or null, and updates `registryUrl`. */
export async function loadSession() {
  const { account, external_url: url } = await call('GET', '/session');
  registryUrl = new URL(url ?? location.origin);
  return account;
}

/// Of a name in a path: its slashes stay.
export const named = name => name.split('/').map(encodeURIComponent).join('/');

/** Returns the header that authenticates a request with a password instead of the session. */
export const basicAuth = (name, password) =>
  ({ authorization: `Basic ${btoa(String.fromCharCode(...new TextEncoder().encode(`${name}:${password}`)))}` });

/** The headers with which a PUT adds an object, and fails if its name is in use. */
export const ONLY_NEW = { 'if-none-match': '*' };

const TIMEOUT_MS = 120_000;
/** The effects and warnings of the changes that the open dialog has made. */
let effects;

/** Starts collecting the effects and warnings of changes. The returned function stops, and returns them. */
export function collectEffects() {
  const collected = effects = new Set();
  return () => (effects = undefined, [...collected]);
}

export async function call(method, path, body, headers = {}, timeoutMs = TIMEOUT_MS) {
  const json = body === undefined ? {} : { 'content-type': 'application/json' };
  const isChange = method !== 'GET' && path !== '/session' && !body?.dry_run && !/[?&]dry_run=true/.test(path);
  const answer = await fetch('/api/v1' + path, {
    method,
    signal: AbortSignal.timeout(timeoutMs),
    // A request that proves a password must not carry the session. Only a login needs cookies, to store the new session.
    credentials: headers.authorization && path !== '/session' ? 'omit' : 'same-origin',
    // Tells the server that a page of its own asks: only then the session counts.
    headers: { 'roadstead-console': '1', ...json, ...headers },
    body: body === undefined ? undefined : JSON.stringify(body),
  }).catch(() => undefined);
  const told = await answer?.json().catch(() => undefined);
  if (answer?.ok && told !== undefined) {
    if (isChange) for (const effect of [told?.effects ?? [], told?.warnings ?? []].flat()) effects?.add(effect);
    return told;
  }
  const status = answer?.status ?? 0, { code, message, next } = told?.error ?? {};
  if (status === 401 && !headers.authorization) dispatchEvent(new Event('logged-out'));
  if ([code, message, next].every(field => typeof field === 'string')) throw new Problem(status, message, next, code);
  // The error is not a node's. One may have received the request, even if a proxy has responded with an error.
  if (status >= 400 && status < 500) throw new Problem(status, `The request was refused with HTTP status ${status}.`, 'Check any proxy in front of the registry.');
  if (isChange) {
    throw new Problem(status, 'The outcome is unknown, because the region\'s response did not arrive.',
      'Check whether the change was made before you repeat it, if necessary in the console of another region.');
  }
  if (answer?.ok) throw new Problem(status, 'The response was incomplete.', 'Try again.');
  throw new Problem(status, 'This region is not responding.', 'Check your network connection, or open the console in another region.');
}

/// What a GET answers, asked again every so many milliseconds, or when `again` is called. While it cannot be
/// had, the last answer stays, with the `problem`.
export function useLive(path, every = 0, timeoutMs) {
  const [found, setFound] = useState({});
  const [turn, again] = useReducer(turn => turn + 1, 0);
  useEffect(() => {
    if (!path) return;
    let timer, isOver = false;
    const ask = async () => {
      let next;
      try {
        const data = await call('GET', path, undefined, {}, timeoutMs);
        next = () => ({ path, data, at: Date.now() });
      } catch (problem) {
        next = before => ({ ...(before.path === path ? before : { path }), problem });
      }
      if (isOver) return;
      setFound(next);
      if (every) timer = setTimeout(ask, document.hidden ? every * 10 : every);
    };
    ask();
    return () => {
      isOver = true;
      clearTimeout(timer);
    };
  }, [path, every, turn]);
  const { data, at, problem } = found.path === path ? found : {};
  return { data, at, problem, again };
}
