// The dashboard layout: navigation, the signed-in user and the connection status banner.
import { type ComponentChildren, render } from 'preact'
import { useEffect, useRef, useState } from 'preact/hooks'
import { callApi, dismissUnconfirmed, hasToken, signOut } from './client'
import { Clients } from './clients'
import { useData, useLink } from './data'
import { shortTime } from './format'
import { Login } from './login'
import type { Me } from './me'
import { NodesDown } from './nodes'
import { onDemand } from './on-demand'
import { OverviewPage } from './overview'
import { QueueView } from './queue'
import { Queues } from './queues'
import { href, type Route, useRoute } from './route'
import { TenantFilter } from './tenancy'
import { Announcements, Head } from './ui'

const ClientView = onDemand(undefined, async () => (await import('./one-client')).ClientView)
const ClusterView = onDemand(undefined, async () => (await import('./cluster')).ClusterView)
const Connectors = onDemand(undefined, async () => (await import('./connectors')).Connectors)
const ConnectorView = onDemand(undefined, async () => (await import('./connectors')).ConnectorView)
const Topics = onDemand('Topics', async () => (await import('./topics')).Topics, (route) => <TenantFilter path={route.path} />)
const Configuration = onDemand('Configuration', async () => (await import('./configuration')).Configuration)
const Access = onDemand(undefined, async () => (await import('./access')).Access)
const Explain = onDemand(undefined, async () => (await import('./explain')).Explain)
const TraceView = onDemand(undefined, async () => (await import('./explain')).TraceView)
const Groups = onDemand('Shared subscriptions', async () => (await import('./groups')).Groups)
const Tenants = onDemand('Tenants', async () => (await import('./tenants')).Tenants)
const TenantView = onDemand(undefined, async () => (await import('./tenants')).TenantView)
const Timeline = onDemand(undefined, async () => (await import('./timeline')).Timeline)
const TryIt = onDemand('Test client', async () => (await import('./try')).TryIt)

const pages: Record<string, [string, (route: Route) => ComponentChildren]> = {
  overview: ['Overview', (route) => <OverviewPage route={route} />],
  timeline: ['Timeline', (route) => <Timeline route={route} />],
  clients: ['Clients', (route) => (route.path[1] ? <ClientView route={route} key={route.path[1]} /> : <Clients route={route} />)],
  queues: ['Queues', (route) => (route.path[1] ? <QueueView route={route} key={route.path[1]} /> : <Queues route={route} />)],
  groups: ['Shared subscriptions', (route) => <Groups route={route} />],
  connectors: ['Connectors', (route) => (route.path[1] ? <ConnectorView route={route} key={route.path[1]} /> : <Connectors route={route} />)],
  topics: ['Topics', (route) => <Topics route={route} />],
  tenants: ['Tenants', (route) => (route.path[1] ? <TenantView route={route} key={route.path[1]} /> : <Tenants route={route} />)],
  access: ['Access control', (route) => <Access route={route} />],
  cluster: ['Cluster', (route) => <ClusterView route={route} />],
  settings: ['Configuration', (route) => <Configuration route={route} />],
  try: ['Test client', (route) => <TryIt route={route} />],
  explain: ['Diagnostics', (route) => (route.path[1] ? <TraceView route={route} key={route.path[1]} /> : <Explain route={route} />)],
}

/** Signs out, and revokes the token if it was issued by a login. */
async function logOut(me?: Me) {
  if (me?.by === 'login') await callApi('DELETE', 'login').catch(() => {}) // the token expires even if this request fails
  signOut()
  location.reload()
}

function App() {
  const route = useRoute()
  const link = useLink()
  const { data: me } = useData<Me>('me')
  const here = route.path[0] ?? 'overview'
  const view = pages[here]
  const first = useRef(true)
  const [menuOpen, setMenuOpen] = useState(false) // on narrow screens
  useEffect(() => { // After navigation, focus the heading so that screen readers announce the new view.
    if (!first.current) {
      scrollTo(0, 0)
      document.querySelector<HTMLElement>('h1')?.focus({ preventScroll: true })
    }
    first.current = false
  }, [route.path.join('/')])
  if (link.loginReason !== undefined) return <Login why={link.loginReason} />
  if (me?.tenant || me?.role === 'user' || me?.role === 'provisioner') return <LimitedKey me={me} />
  return (
    <div class="frame">
      <header class="side">
        <a class="brand" href="#/"><img src="assets/icon.svg" alt="" />Millrace</a>
        <nav class={menuOpen ? 'pages' : 'pages wide'} aria-label="Main navigation" onClick={() => setMenuOpen(false)}>
          {Object.entries(pages).map(([name, [title]]) => <a key={name} href={href(name === 'overview' ? [] : [name])} aria-current={name === here ? 'page' : undefined}>{title}</a>)}
        </nav>
        <div class="about">
          {me && <span class="version">{me.name || 'local user'}, {me.role}</span>}
          <Theme />
          {hasToken() && <button type="button" onClick={() => void logOut(me)}>Sign out</button>}
          <button type="button" class="narrow menu" aria-expanded={menuOpen} onClick={() => setMenuOpen(!menuOpen)}>Menu</button>
        </div>
      </header>
      <main class={link.lost && 'stale'}>
        {link.lost && <p class="lost" role="alert">The node has been unreachable since {shortTime(link.lost)}. The data shown is out of date. Reconnecting automatically.</p>}
        {link.unconfirmed && (
          <p class="trouble" role="alert">
            Your change was not confirmed by {link.unconfirmed} and may not be in effect there yet. <button type="button" onClick={dismissUnconfirmed}>Dismiss</button>
          </p>
        )}
        {here !== 'overview' && <NodesDown />}
        {view ? view[1](route) : <><Head title="Page not found" /><p>This page does not exist. <a href="#/">Go to the overview.</a></p></>}
      </main>
      <Announcements />
    </div>
  )
}

function LimitedKey({ me }: { me: Me }) {
  return (
    <main class="login">
      <h1>Millrace</h1>
      <p>This key works only with the API, because it is limited to {me.tenant ? `the tenant ${me.tenant}` : `the role ${me.role}`}. The dashboard needs a viewer, operator or admin for all tenants.</p>
      <button type="button" onClick={() => void logOut(me)}>Sign out</button>
    </main>
  )
}

const schemes = ['light dark', 'light', 'dark']

/** A button that cycles through the system, light and dark themes. */
function Theme() {
  const [scheme, set] = useState(() => localStorage.getItem('millrace-theme') ?? schemes[0])
  useEffect(() => {
    document.documentElement.style.colorScheme = scheme
    localStorage.setItem('millrace-theme', scheme)
    dispatchEvent(new Event('theme'))
  }, [scheme])
  const name = scheme === schemes[0] ? 'auto' : scheme
  return <button type="button" onClick={() => set(schemes[(schemes.indexOf(scheme) + 1) % 3])}>Theme: {name}</button>
}

render(<App />, document.body)
