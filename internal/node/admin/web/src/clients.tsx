// The list of connected clients and offline sessions, with server-side search.
import { useState } from 'preact/hooks'
import { Busiest } from './busiest'
import { pathOf, type Schema, withQuery } from './client'
import { refresh, useData, useList } from './data'
import { count } from './format'
import { NodeFilter, nodeOf } from './nodes'
import { countCell, Pagination } from './queues'
import { href, type Route, selectedTenant } from './route'
import { ClientLink, globalTopic, rootOf, TenantFilter } from './tenancy'
import { ErrorMessage, Field, Head, Input, PartialNote, Table, Tabs, text, Time } from './ui'

export type Client = Schema<'ClientSummary'>

export const hasSession = (c: Client) => c.connected || c.session_expiry > 0

// The search fields under "More filters", with their labels and examples.
const fields: [string, string, string?][] = [
  ['user', 'Username'],
  ['address', 'IP address', '10.0.0.0/8'],
  ['topic', 'Receives topic', 'plant/7/state'],
  ['filter', 'Subscription filter', 'plant/#'],
  ['waiting', 'Min. queued', '100'],
  ['offline_for', 'Offline for at least', '24h'],
  ['offline_within', 'Offline for at most', '10m'],
  ['issuer', 'Certificate issuer'],
  ['expires_within', 'Certificate expires within', '30d'],
]

export function Clients({ route }: { route: Route }) {
  const busiest = route.query.get('view') === 'busiest'
  const node = nodeOf(route)
  return (
    <>
      <Head title="Clients"><a href={href(['access', 'bans'])}>Bans</a><TenantFilter path={['clients']} keep={{ node, view: busiest ? 'busiest' : '' }} /><NodeFilter route={route} /></Head>
      <Tabs label="Client lists" current={busiest ? 'busiest' : 'all'} items={[['all', 'All clients', href(['clients'], { node })], ['busiest', 'Busiest clients', href(['clients'], { node, view: 'busiest' })]]} />
      {busiest ? <Busiest route={route} /> : <ClientList route={route} />}
    </>
  )
}

/** Returns the API parameters for a search. The ID is a client's own, unless it names a tenant. */
function searchQuery({ id = '', topic, filter, ...others }: Record<string, string>) {
  const ids = id.startsWith('$tenants/') ? { id } : { id: rootOf(selectedTenant()), local_id: id }
  return { ...others, ...ids, topic: globalTopic(topic), filter: globalTopic(filter) }
}

/** The number of connected clients and of sessions, in the selected tenant or in the whole cluster. */
function Totals() {
  const tenant = selectedTenant()
  const { data } = useData<{ clients: number; sessions: number; storage?: { sessions: number } }>(tenant ? pathOf('tenants', tenant) : 'overview', 5)
  return data ? <small>Total: {count(data.clients)} connected, {count((data.storage ?? data).sessions)} sessions</small> : null
}

function ClientList({ route }: { route: Route }) {
  const keep: Record<string, string> = Object.fromEntries([...fields.map(([name]) => name), 'id', 'connected', 'node'].map((name) => [name, route.query.get(name) ?? '']).filter(([, v]) => v))
  const after = route.query.get('after') ?? ''
  const searched = Object.keys(keep).length > 0
  const [more, setMore] = useState(false)
  const expanded = more || fields.some(([name]) => keep[name])
  const { data, failure } = useList<Client>(withQuery('clients', { ...searchQuery(keep), limit: 50, after }), 50, searched ? 0 : 5) // a search may scan every client, so it is not polled
  return (
    <>
      <form
        class="search" role="search" key={JSON.stringify(keep)}
        onSubmit={(e) => {
          e.preventDefault()
          const form = new FormData(e.currentTarget)
          location.hash = href(['clients'], { node: keep.node, ...Object.fromEntries([...form.keys()].map((name) => [name, text(form, name)])) })
          refresh()
        }}
      >
        <div class="filters">
          <Field label="Client ID prefix"><Input name="id" defaultValue={keep.id} /></Field>
          <Field label="Status"><select name="connected"><option value="">any</option><option value="true" selected={keep.connected === 'true'}>connected</option><option value="false" selected={keep.connected === 'false'}>offline</option></select></Field>
          <button class="main">Search</button>
          {!expanded && <button type="button" onClick={() => setMore(true)}>More filters</button>}
          {searched && <a class="reset" href={href(['clients'])}>Reset</a>}
          <Totals />
        </div>
        {expanded && <div class="fields">{fields.map(([name, label, example]) => <Field label={label} key={name}><Input name={name} defaultValue={keep[name]} placeholder={example && 'e.g. ' + example} /></Field>)}</div>}
      </form>
      <ErrorMessage failure={failure} />
      <PartialNote missing={data?.missing} />
      {(data || !failure) && (
        <div>
          <Table
            label="Clients" rows={data?.items} id={(c) => c.id}
            columns={[
              { head: 'Client ID', cell: (c) => <ClientLink id={c.id} /> },
              { head: 'Username', wide: true, cell: (c) => (c.user && <span class="name">{c.user}</span>) || <span class="zero">–</span> },
              { head: 'Address', wide: true, cell: (c) => <span class="mono whole">{c.address}</span> },
              ...(data?.items[0]?.node ? [{ head: 'Session node', wide: true, cell: (c: Client) => c.node }] : []),
              { head: 'Status', cell: (c) => <>{c.connected ? 'connected' : <span class="warn">offline</span>}{c.since && <> since <Time at={c.since} /></>}{c.reason && <> <small class="whole">{c.reason}</small></>}</> },
              { head: 'Subscriptions', num: true, wide: true, cell: (c) => countCell(c.subscriptions) },
              { head: 'In flight', num: true, wide: true, cell: (c) => countCell(c.in_flight) },
              { head: 'Queued', num: true, cell: (c) => countCell(c.waiting) },
              { head: 'MQTT version', num: true, wide: true, cell: (c) => c.protocol ?? <span class="zero">–</span> },
            ]}
            empty={searched ? 'No clients match these filters. Refused connections are listed under Diagnostics.' : <>No clients. To connect one, run <code>millrace sub '#'</code> on the broker host.</>}
          />
          <Pagination after={after} next={data?.next} path={['clients']} keep={keep} />
        </div>
      )}
    </>
  )
}
