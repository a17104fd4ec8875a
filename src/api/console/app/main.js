// The frame of all pages: who is logged in, where they are, how the cluster is, and what happened since.

import { html, render, useEffect, useRef, useState } from './vendor/preact-htm.js';
import { readAddress } from './address.js';
import { basicAuth, call, loadSession, useLive } from './api.js';
import { availability, isStale } from './attention.js';
import { Confirmation } from './dialog.js';
import { LevelTag } from './symbols.js';
import { Failure, Loading } from './ui.js';
import { counted } from './words.js';

const PAGES = {
  regions: ['Overview', () => import('./regions.js')],
  images: ['Repositories', () => import('./images.js')],
  image: [null, () => import('./image.js')],
  risk: ['Risk', () => import('./risk.js'), 'admin'],
  drills: ['Drills', () => import('./drills.js')],
  storage: ['Storage', () => import('./storage.js'), 'admin'],
  usage: ['Usage', () => import('./usage.js')],
  policies: ['Policies', () => import('./policies.js')],
  upstreams: ['Upstreams', () => import('./upstreams.js'), 'admin'],
  replication: ['Replication', () => import('./replication.js'), 'admin'],
  webhooks: ['Webhooks', () => import('./webhooks.js'), 'admin'],
  access: ['Access', () => import('./access.js')],
  audit: ['Audit', () => import('./audit.js'), 'auditor'],
};
const GROUPS = {
  Cluster: ['regions', 'risk', 'drills', 'storage'],
  Images: ['images', 'usage', 'upstreams', 'replication'],
  Administration: ['policies', 'access', 'webhooks', 'audit'],
};
const MOST_EVENTS = 200;
/** The same limit as in `roadstead status`. Without one, a region that hangs would keep its last status on the page. */
const STATUS_TIMEOUT_MS = 10_000;

/** Decodes part of a URL, and leaves it unchanged if it is malformed. */
function decode(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}

function useRoute() {
  const read = () => {
    const [, name = 'regions', ...rest] = readAddress().path.split('/');
    return { name: Object.hasOwn(PAGES, name) ? name : 'regions', rest: decode(rest.join('/')) };
  };
  const [route, setRoute] = useState(read);
  useEffect(() => {
    const move = () => setRoute(read());
    addEventListener('hashchange', move);
    // The URL can change between the first render and this effect.
    move();
    return () => removeEventListener('hashchange', move);
  }, []);
  return route;
}

/// What is new in a status, in words.
function news(before, now) {
  const told = [];
  if (before.leader !== now.leader) told.push(now.leader ? `${now.leader} is the leader` : 'No leader; pushes are blocked');
  const [couldPush, canPush] = [before, now].map(status => status.writable && status.pushes !== 'no');
  if (couldPush !== canPush) told.push(canPush ? 'Pushes are available' : 'Pushes are blocked');
  if (now.pulls && before.pulls !== now.pulls) told.push({ yes: 'Pulls are available', degraded: 'Some pulls are failing', no: 'Pulls are failing' }[now.pulls]);
  const was = Object.fromEntries(before.regions.map(region => [region.name, region.state]));
  for (const { name, state } of now.regions) {
    if (!was[name]) told.push(`${name} was added (${state})`);
    else if (was[name] !== state) told.push(`${name} is ${state}`);
    delete was[name];
  }
  told.push(...Object.keys(was).map(name => `${name} was removed`));
  const [short, shorter] = [before.under_replicated_blobs, now.under_replicated_blobs];
  if (!short && shorter) told.push(`${counted(shorter, 'blob')} under-replicated`);
  if (short && !shorter) told.push('All blobs are fully replicated');
  return told;
}

function useEvents(status) {
  const before = useRef();
  const [events, setEvents] = useState([]);
  useEffect(() => {
    if (!status) return;
    const told = before.current ? news(before.current, status) : [];
    before.current = status;
    const at = Date.now();
    if (told.length) setEvents(all => [...told.map(what => ({ at, what })), ...all].slice(0, MOST_EVENTS));
  }, [status]);
  return events;
}

/// Why somebody who was at a provider is not signed in; the audit log says more.
const NOT_SIGNED_IN = {
  refused: 'The identity provider rejected the sign-in, or your claims do not grant access to this registry.',
  taken: 'An account with your username already exists. If it is yours, an administrator can link it.',
  unreachable: 'The identity provider is not responding. Existing sessions are not affected.',
  stray: 'The sign-in expired or was not started in this browser.',
  unknown: 'The identity provider no longer exists.',
  failed: 'This region failed to complete the sign-in.',
};

function SignIn() {
  const { data } = useLive('/sign-in');
  const [, , why] = location.hash.match(/^#\/sign-in\/(\w+)$/)?.[0].split('/') ?? [];
  return html`<${Failure} problem=${NOT_SIGNED_IN[why] && { message: NOT_SIGNED_IN[why], next: 'Try again, or contact your registry administrator.' }} />
    ${data?.providers.map(({ name, title }) => html`<a class="button main" href="/console/sign-in/${encodeURIComponent(name)}">Sign in with ${title}</a>`)}
    ${data?.providers.length > 0 && html`<p class="quiet">or</p>`}`;
}

/** Beyond localhost, the session's cookie requires TLS unless the operator has allowed plain HTTP. */
const NO_SESSION = {
  message: 'The password is correct, but the browser did not keep the session.',
  next: isSecureContext ? 'Allow cookies for this site, and try again.'
    : 'Open the console over HTTPS. To use plain HTTP on a trusted network, set `registry.allow_plain_http`, and list this address in '
      + '`registry.external_urls` if that is set.',
};

function Login({ enter, notice }) {
  const [state, setState] = useState({});
  const submit = async event => {
    event.preventDefault();
    setState({ isBusy: true });
    const { name, password } = Object.fromEntries(new FormData(event.target));
    try {
      await call('POST', '/session', undefined, basicAuth(name, password));
      const account = await loadSession();
      if (account) enter(account);
      else setState({ problem: NO_SESSION });
    } catch (problem) {
      setState({ problem });
    }
  };
  return html`<main class="login"><form onSubmit=${submit}>
    <h1><img src="/console/icon.svg" alt="" width="36" height="36" /> Roadstead</h1>
    ${notice && html`<p role="status">${notice}</p>`}
    <${SignIn} />
    <label>Username<input name="name" autocomplete="username" required autofocus /></label>
    <label>Password<input name="password" type="password" autocomplete="current-password" required /></label>
    <${Failure} problem=${state.problem?.status === 401
      ? { message: state.problem.message, next: 'Check your username and password, and try again.' } : state.problem} />
    <button class="main" disabled=${state.isBusy}>${state.isBusy ? 'Logging in …' : 'Log in'}</button>
    <p class="quiet">Use your docker login credentials. On a new cluster, log in as <code>admin</code> with the
      password from the <code>admin-password</code> file in the first node's data directory.</p>
  </form></main>`;
}

const mayOpen = ([, , role], me) => !role || me.administers.includes('*') || role === 'auditor' && me.may_read_audit;

function Page({ route, context }) {
  const [loaded, setLoaded] = useState({});
  const main = useRef(), isFirst = useRef(true);
  const [title, load] = PAGES[route.name];
  useEffect(() => {
    const loaded = found => setLoaded(all => ({ ...all, [route.name]: found }));
    load().then(module => loaded({ view: module.default }),
      () => loaded({ problem: { message: 'Failed to load this page.', next: 'Reload to try again.' } }));
    document.title = [route.rest || title, 'Roadstead'].join(' · ');
    // Whoever cannot see that the page is another one hears it.
    if (!isFirst.current) main.current.focus({ preventScroll: true });
    isFirst.current = false;
    scrollTo(0, 0);
  }, [route.name, route.rest]);
  const { view: View, problem } = loaded[route.name] ?? {};
  return html`<main ref=${main} id="main" tabindex="-1" data-page=${[route.name, route.rest].filter(Boolean).join('/')}>
    <${Failure} problem=${problem} />
    ${!mayOpen(PAGES[route.name], context.me) ? html`<h1>${title}</h1><p>This page requires the <code>*:admin</code> permission.</p>`
      : View ? html`<${View} key=${route.rest} rest=${route.rest} ...${context} />`
      : !problem && html`<${Loading} of="page" />`}</main>`;
}

/** Warns that the status cannot be loaded, or that requests fail. The overview reports the latter itself. */
function Outage({ live: { data: status, at, problem }, isOverview }) {
  if (problem) {
    const age = at ? `Last updated${status.region ? ` from ${status.region}` : ''} at ${new Date(at).toLocaleTimeString()}.` : '';
    return html`<${Failure} problem=${{ message: problem.message, next: `${problem.next ?? ''} ${age}` }} />`;
  }
  if (isOverview || !status || status.pushes === 'yes' && status.pulls === 'yes') return null;
  return html`<p class="problem" role="status"><${LevelTag} level="critical" /> <strong>${availability(status)}</strong>
    ${isStale(status, status.region) && ' This page may be out of date.'} <a href="#/regions">View the cluster status</a></p>`;
}

function Console({ me, reloadMe }) {
  const route = useRoute();
  const live = useLive('/status', 2000, STATUS_TIMEOUT_MS);
  const status = live.data && live.problem ? { ...live.data, isOutdated: true } : live.data;
  const events = useEvents(live.data);
  const isAdmin = me.administers.includes('*');
  const current = route.name === 'image' ? 'images' : route.name;
  const group = Object.values(GROUPS).find(names => names.includes(current));
  const [logoutProblem, setLogoutProblem] = useState();
  const logout = () => call('DELETE', '/session').then(() => dispatchEvent(new CustomEvent('logged-out', { detail: '' })),
    ({ message }) => setLogoutProblem({ message: 'Failed to log out. You may still be logged in.', next: `${message} Try again.` }));
  const toMain = event => {
    event.preventDefault();
    document.getElementById('main').focus();
  };
  return html`<a class="skip" href="#main" onClick=${toMain}>Skip to content</a>
    <header>
      <a class="brand" href="#/regions"><img src="/console/icon.svg" alt="" width="26" height="26" /> Roadstead</a>
      <nav aria-label="Main">${Object.entries(GROUPS).map(([title, names]) => html`
        <a href="#/${names[0]}" aria-current=${names === group ? 'true' : undefined}>${title}</a>`)}</nav>
      <div class="me">${status?.region && html`<span class="badge">Served by ${status.region}</span>`}
        ${me.kind ? html`<span>${me.name}</span> <button onClick=${logout}>Log out</button>`
        : html`<span class="quiet">Authentication disabled</span>`}</div>
    </header>
    <nav class="tabs" aria-label="Section">${group.filter(name => mayOpen(PAGES[name], me)).map(name => html`
      <a href="#/${name}" aria-current=${name === current ? 'page' : undefined}>${PAGES[name][0]}</a>`)}</nav>
    <${Confirmation} />
    <div class="outage"><${Failure} problem=${logoutProblem} /><${Outage} live=${live} isOverview=${route.name === 'regions' && !route.rest} /></div>
    <div class="hidden" role="status">${events[0]?.what}</div>
    <${Page} route=${route} context=${{ status, again: live.again, events, me, reloadMe, isAdmin }} />`;
}

function App() {
  const [me, setMe] = useState();
  const [problem, setProblem] = useState();
  const [notice, setNotice] = useState();
  const look = () => loadSession().then(account => (setMe(account), setProblem()), setProblem);
  useEffect(() => {
    look();
    const leave = ({ detail }) => {
      // A refused request gives no reason, and must not replace that of a logout or a password change.
      setNotice(known => detail ?? known ?? 'Your session has ended. Log in again.');
      setMe(null);
    };
    addEventListener('logged-out', leave);
    return () => removeEventListener('logged-out', leave);
  }, []);
  if (problem && !me) return html`<main><${Failure} problem=${problem} /><button onClick=${look}>Try again</button></main>`;
  if (me === undefined) return html`<main><${Loading} of="console" /></main>`;
  return me ? html`<${Console} me=${me} reloadMe=${look} />` : html`<${Login} notice=${notice} enter=${account => (setNotice(), setMe(account))} />`;
}

render(html`<${App} /><div id="dialogs" />`, document.body);
