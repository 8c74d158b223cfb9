// The activity of one client: its recent connections, its traffic and the messages that it published.
import { useMemo, useState } from 'preact/hooks'
import { Chart, rangeOf, RangeTabs } from './chart'
import { callApi, clientPath, type Page, type Schema, withQuery } from './client'
import { type Client, hasSession } from './clients'
import { useData } from './data'
import { brief, byteRate, bytes, count, duration, rate } from './format'
import { type PastMessage, timeOf } from './past'
import { summary } from './payload'
import { href, type Route } from './route'
import { localName, rootOf, splitName } from './tenancy'
import { ActionButton, ErrorMessage, Loading, Section, Table, Time } from './ui'

type Connection = Partial<Schema<'EndedConnection'>>

const none = <span class="zero">–</span>

export function Connections({ id, current: c }: { id: string; current?: Client }) {
  const { data, failure } = useData<Page<Connection>>(clientPath('clients', id, 'connections'), 5)
  const rows = data && [...data.items]
  if (c?.connected) rows?.unshift(c)
  // A node that crashed or restarted has lost its list, but the client's record has the last disconnect.
  else if (c?.since && rows && !(Date.parse(rows[0]?.until ?? '') > Date.parse(c.since) - 1000)) rows.unshift({ until: c.since, reason: c.reason, address: c.address, node: hasSession(c) ? undefined : c.node })
  return (
    <Section title="Recent connections">
      <ErrorMessage failure={failure} />
      <Table
        label="Recent connections" rows={rows} id={(r) => rows!.indexOf(r)} empty="No connections are recorded."
        columns={[
          { head: 'Connected', cell: (r) => (r.since ? <Time at={r.since} /> : none) },
          { head: 'Disconnected', cell: (r) => (r.until ? <Time at={r.until} /> : <span class="online">online</span>) },
          { head: 'Duration', num: true, wide: true, cell: (r) => (r.since ? duration(((r.until ? Date.parse(r.until) : Date.now()) - Date.parse(r.since)) / 1000) : none) },
          { head: 'Reason', cell: (r) => r.reason ?? none },
          { head: 'Address', wide: true, cell: (r) => <span class="mono">{r.address ?? none}</span> },
          ...(c?.node || rows?.[0]?.node ? [{ head: 'Node', wide: true, cell: (r: Connection) => r.node ?? none }] : []),
        ]}
      />
    </Section>
  )
}

const rangeSeconds: Record<string, number> = { '10m': 600, '1h': 3600, '6h': 21_600, '24h': 86_400, '7d': 604_800 }
const bins = 60
const shownMessages = 10
const sizeOf = (m: PastMessage) => (m.payload_base64 ? atob(m.payload_base64).length : new TextEncoder().encode(m.payload).length)

/** Shows what a client published in the selected time range. The range ends at until, or when the view was opened or refreshed. */
export function Traffic({ id, route, connected, until }: { id: string; route: Route; connected?: boolean; until?: string }) {
  const [refreshes, setRefreshes] = useState(0)
  const [live, setLive] = useState('')
  const range = rangeSeconds[rangeOf(route)] ?? 3600
  const end = useMemo(() => (until ? Date.parse(until) + 1000 : Date.now()), [until, range, refreshes])
  const [tenant] = splitName(id)
  const filter = rootOf(tenant) + '#'
  const query = { filter, client: id, order: 'newest', limit: 1000, since: new Date(end - range * 1000).toISOString(), until: new Date(end).toISOString() }
  const { data, failure } = useData<Page<PastMessage>>(withQuery('history/messages', query)) // not polled, because the node scans the whole range
  const chart = useMemo(() => {
    if (!data?.items.length) return undefined
    const start = data.next ? timeOf(data.items.at(-1)!) / 1000 : end / 1000 - range
    const step = Math.max(0.001, (end / 1000 - start) / bins), messages = Array<number>(bins).fill(0), sizes = [...messages]
    for (const m of data.items) {
      const bin = Math.max(0, Math.min(bins - 1, Math.floor((timeOf(m) / 1000 - start) / step)))
      messages[bin] += 60 / step
      sizes[bin] += sizeOf(m) * 60 / step
    }
    return { span: { start, step }, messages, sizes }
  }, [data])
  const measure = async () => {
    setLive('Measuring for 5 seconds…')
    try {
      const [x] = (await callApi<Page<Record<string, number>>>('GET', withQuery('busiest', { by: 'clients', client: id, seconds: 5 }))).items
      setLive(x ? `Published ${rate(x.messages_in)} (${byteRate(x.bytes_in)}), received ${rate(x.messages_out)} (${byteRate(x.bytes_out)}).` : 'No messages in either direction for 5 seconds.')
    } catch (e) {
      setLive('')
      throw e
    }
    return ''
  }
  return (
    <>
      <Section title="Traffic" note={data?.next ? `the last ${count(data.items.length)} messages` : until && 'up to the last disconnect'}>
        {connected && (
          <div class="actions">
            <button type="button" onClick={() => setRefreshes(refreshes + 1)}>Refresh</button>
            <ActionButton label="Measure live traffic" run={measure} />
            <span role="status">{live}</span>
          </div>
        )}
        <RangeTabs route={route} />
        <ErrorMessage failure={failure} />
        {chart
          ? (
            <div class="charts">
              <Chart title="Messages per minute" span={chart.span} show={brief} lines={[{ name: 'published', values: chart.messages }]} />
              <Chart title="Payload per minute" span={chart.span} show={bytes} lines={[{ name: 'published', values: chart.sizes }]} />
            </div>
          )
          : data ? <div class="empty">The message history has no messages from this client in this time range.</div> : !failure && <Loading />}
      </Section>
      {chart && (
        <Section title="Last messages" note="published by this client">
          <Table
            log label="Last messages" rows={data!.items.slice(0, shownMessages)} id={(m) => data!.items.indexOf(m)} empty=""
            columns={[
              { head: 'Time', cell: (m) => <Time at={m.time} /> },
              { head: 'Topic', cell: (m) => <a class="mono" href={href(['topics'], { tenant, topic: m.topic })}>{localName(m.topic, tenant)}</a> },
              { head: 'QoS', num: true, wide: true, cell: (m) => m.qos },
              { head: 'Payload', cell: (m) => <span class="mono">{summary(m)}</span> },
            ]}
          />
        </Section>
      )}
    </>
  )
}
