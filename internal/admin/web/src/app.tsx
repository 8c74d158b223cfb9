// The frame of the page: where one can go, who one is, and whether the node answers.
import { type ComponentChildren, render } from 'preact'
import { useEffect, useRef, useState } from 'preact/hooks'
import { ask, hasToken, signOut } from './client'
import { Access } from './access'
import { Clients } from './clients'
import { ClusterView } from './cluster'
import { Connectors, ConnectorView } from './connectors'
import { useData, useLink } from './data'
import { Explain, TraceView } from './explain'
import { shortTime } from './format'
import { Login } from './login'
import type { Me } from './me'
import { onDemand } from './on-demand'
import { OneClient } from './one-client'
import { OverviewPage } from './overview'
import { QueueView } from './queue'
import { Queues } from './queues'
import { type Route, useRoute } from './route'
import { Announcements, Head } from './ui'

const Topics = onDemand('Topics', async () => (await import('./topics')).Topics)
const TryIt = onDemand('Try it', async () => (await import('./try')).TryIt)

const pages: Record<string, [string, (route: Route) => ComponentChildren]> = {
  overview: ['Overview', (route) => <OverviewPage route={route} />],
  clients: ['Clients', (route) => (route.path[1] ? <OneClient id={route.path[1]} key={route.path[1]} /> : <Clients route={route} />)],
  queues: ['Queues', (route) => (route.path[1] ? <QueueView route={route} key={route.path[1]} /> : <Queues route={route} />)],
  connectors: ['Connectors', (route) => (route.path[1] ? <ConnectorView name={route.path[1]} key={route.path[1]} /> : <Connectors route={route} />)],
  topics: ['Topics', (route) => <Topics route={route} />],
  access: ['Access', (route) => <Access route={route} />],
  cluster: ['Cluster', () => <ClusterView />],
  try: ['Try it', (route) => <TryIt route={route} />],
  explain: ['Explain', (route) => (route.path[1] ? <TraceView id={route.path[1]} key={route.path[1]} /> : <Explain route={route} />)],
}

/** Signs out; a token that a login gave counts no more. */
async function leave(me?: Me) {
  if (me?.by === 'login') await ask('DELETE', 'login').catch(() => {}) // it ends by itself too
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
  useEffect(() => { // who goes to another view hears where they are
    if (!first.current) {
      scrollTo(0, 0)
      document.querySelector<HTMLElement>('h1')?.focus({ preventScroll: true })
    }
    first.current = false
  }, [route.path.join('/')])
  if (link.stranger !== undefined) return <Login why={link.stranger} />
  return (
    <div class="frame">
      <header class="side">
        <a class="brand" href="#/"><img src="assets/icon.svg" alt="" />Millrace</a>
        <nav class="pages" aria-label="Pages">
          {Object.entries(pages).map(([name, [title]]) => <a key={name} href={name === 'overview' ? '#/' : '#/' + name} aria-current={name === here ? 'page' : undefined}>{title}</a>)}
        </nav>
        <div class="about">
          {me && <span class="version">{me.name || 'this machine'}, {me.role}</span>}
          <Theme />
          {hasToken() && <button type="button" onClick={() => void leave(me)}>Sign out</button>}
        </div>
      </header>
      <main>
        {link.lost && <p class="lost" role="alert">The node has not answered since {shortTime(link.lost)}. What you see is from before; this page goes on when it is back.</p>}
        {view ? view[1](route) : <><Head title="Not here" /><p>There is no such page. <a href="#/">Begin at the first one.</a></p></>}
      </main>
      <Announcements />
    </div>
  )
}

const schemes = ['light dark', 'light', 'dark']

/** Light, dark, or as the system has it. */
function Theme() {
  const [scheme, set] = useState(() => localStorage.getItem('millrace-theme') ?? schemes[0])
  useEffect(() => {
    document.documentElement.style.colorScheme = scheme
    localStorage.setItem('millrace-theme', scheme)
    dispatchEvent(new Event('theme'))
  }, [scheme])
  const name = scheme === schemes[0] ? 'auto' : scheme
  return <button type="button" onClick={() => set(schemes[(schemes.indexOf(scheme) + 1) % 3])}>Colours: {name}</button>
}

render(<App />, document.body)
