// The list of connected clients and offline sessions, with server-side search.
import { withQuery } from './client'
import { useList } from './data'
import { NodeFilter } from './nodes'
import { countCell, Pagination } from './queues'
import { href, type Route } from './route'
import { ErrorMessage, Field, Head, PartialNote, Table, text, Time } from './ui'

export interface Client {
  id: string
  connected: boolean
  user?: string
  address?: string // of the current or last connection
  listener?: string
  node?: string
  protocol?: string
  keep_alive: number
  since?: string // time of the connect or, if the client is offline, of the disconnect
  reason?: string
  session_expiry: number
  ends?: string
  subscriptions: number
  in_flight: number
  waiting: number
  waiting_bytes: number
}

export const hasSession = (c: Client) => c.connected || c.session_expiry > 0

const fields: [string, string, string][] = [
  ['id', 'Client ID prefix', 'sensor-'],
  ['user', 'Username', ''],
  ['address', 'IP address', '10.0.0.0/8'],
  ['topic', 'Receives topic', 'plant/7/state'],
  ['filter', 'Subscription filter', 'plant/#'],
  ['waiting', 'Min. queued', '100'],
  ['offline_for', 'Offline for at least', '24h'],
  ['offline_within', 'Offline for at most', '10m'],
]

export function Clients({ route }: { route: Route }) {
  const keep = Object.fromEntries([...fields.map(([name]) => name), 'connected', 'node'].map((name) => [name, route.query.get(name) ?? '']).filter(([, v]) => v))
  const after = route.query.get('after') ?? ''
  const searched = Object.keys(keep).length > 0
  const { data, failure } = useList<Client>(withQuery('clients', { ...keep, limit: 50, after }), 50, searched ? 0 : 5) // a search may scan every client, so it is not polled
  return (
    <>
      <Head title="Clients"><a href={href(['access', 'bans'])}>Bans</a><NodeFilter route={route} /></Head>
      <form
        class="filters" role="search" key={JSON.stringify(keep)}
        onSubmit={(e) => {
          e.preventDefault()
          const form = new FormData(e.currentTarget)
          location.hash = href(['clients'], { node: keep.node, ...Object.fromEntries([...form.keys()].map((name) => [name, text(form, name)])) })
        }}
      >
        {fields.map(([name, label, example]) => (
          <Field label={label} key={name}><input name={name} defaultValue={keep[name]} placeholder={example} autocomplete="off" autocapitalize="none" spellcheck={false} /></Field>
        ))}
        <Field label="Status"><select name="connected"><option value="">any</option><option value="true" selected={keep.connected === 'true'}>connected</option><option value="false" selected={keep.connected === 'false'}>offline</option></select></Field>
        <button class="main">Search</button>
        {searched && <a class="reset" href={href(['clients'])}>Reset</a>}
      </form>
      <ErrorMessage failure={failure} />
      <PartialNote missing={data?.missing} />
      {(data || !failure) && (
        <div>
          <Table
            label="Clients" rows={data?.items} id={(c) => c.id}
            columns={[
              { head: 'Client ID', cell: (c) => <a class="name" href={href(['clients', c.id])}>{c.id}</a> },
              { head: 'Username', wide: true, cell: (c) => c.user || <span class="zero">–</span> },
              { head: 'Address', wide: true, cell: (c) => <span class="mono whole">{c.address}</span> },
              ...(data?.items[0]?.node ? [{ head: 'Node', wide: true, cell: (c: Client) => c.node }] : []),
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
