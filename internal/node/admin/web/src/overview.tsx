// The overview: node health, throughput and recent errors.
import { Alarms } from './alarms'
import { type Schema, withQuery } from './client'
import { useData, useList } from './data'
import { Chart, Charts } from './chart'
import { DiskUsers } from './disk'
import { brief, byteRate, bytes, count, duration, rate, wait } from './format'
import { NodeFilter, NodeLoad, nodeOf } from './nodes'
import { type Refusal, Refusals } from './refusals'
import { href, type Route } from './route'
import { ErrorMessage, Figure, Figures, Head, PartialNote, Section, Table } from './ui'

export type Listener = Schema<'Listener'>
export type Overview = Schema<'Overview'>

export function OverviewPage({ route }: { route: Route }) {
  const node = nodeOf(route)
  const { data: o, failure } = useData<Overview>(node ? withQuery('overview', { node }) : 'overview', 2)
  const { data: refusals } = useList<Refusal>(withQuery('refusals', { limit: 5, node }), 5, 5)
  const down = node && failure?.status === 503
  if (!o || down) {
    return (
      <>
        <Head title={node ?? 'Overview'}><NodeFilter route={route} /></Head>
        {down ? <><p class="trouble" role="alert">Node {node} does not respond. The charts show what other nodes recorded of it.</p><MetricCharts route={route} /></> : <ErrorMessage failure={failure} />}
      </>
    )
  }
  const whole = o.nodes && !node
  const listeners = o.nodes?.flatMap((n) => n.listeners?.map((l) => ({ ...l, name: `${n.name}: ${l.name}` })) ?? []) ?? o.listeners
  return (
    <>
      <Head title={whole ? 'Overview' : o.node || 'Overview'}>
        {!whole && <small>{o.version}, uptime {duration((Date.parse(o.now) - Date.parse(o.started)) / 1000)}</small>}
        <NodeFilter route={route} />
      </Head>
      <PartialNote missing={o.missing} />
      {!o.ready && <p class="trouble" role="alert">{o.nodes ? `Node ${o.node}` : 'This node'} is not accepting connections: {o.trouble}</p>}
      <Alarms list={o.alarms} />
      <Figures>
        <Figure name="Messages in" note={byteRate(o.rates.bytes_in)}><a href={href(['clients'], { view: 'busiest', node })} title="View the busiest clients">{rate(o.rates.messages_in)}</a></Figure>
        <Figure name="Messages out" note={byteRate(o.rates.bytes_out)}>{rate(o.rates.messages_out)}</Figure>
        <Figure name="Delivery p99" note={o.latency.delivery.p99 ? `p50 ${wait(o.latency.delivery.p50)}` : 'no deliveries'}>{o.latency.delivery.p99 ? wait(o.latency.delivery.p99) : '–'}</Figure>
        <Figure name={node ? 'Connections' : 'Clients'} note={`${brief(o.sessions)} sessions`}><a href={href(['clients'])}>{brief(node ? o.connections : o.clients)}</a></Figure>
        <Figure name="Queue depth" note="in queues and groups"><a href={href([o.queues.count ? 'queues' : 'groups'])}>{brief(o.queues.messages)}</a></Figure>
        <Figure name="Memory" note={`heap ${bytes(o.memory.used)}, ${o.memory.limit ? `limit ${bytes(o.memory.limit)}` : 'no limit'}`}>{bytes(o.memory.resident || o.memory.used)}</Figure>
        <Figure name={whole ? 'Least free disk space' : 'Free disk space'} note={`minimum ${bytes(o.disk.min_free)}`} alarm={o.disk.full}>{bytes(o.disk.free)}</Figure>
      </Figures>
      {whole && <NodeLoad o={o} />}
      <MetricCharts route={route} now={o} />
      <Section title="Recent errors" note={refusals?.items.length ? <a href={href(['explain'])}>View all</a> : undefined}>
        <Refusals rows={refusals?.items} />
      </Section>
      <DiskUsers node={node} whole={!!whole} />
      <div class="columns">
        <Section title="Dropped messages" note={<a href={href(['clients'], { waiting: 1, connected: 'true' })}>View slow subscribers</a>}><Reasons label="Dropped messages" of={o.dropped} words={drops} /></Section>
        <Section title="Refused requests" note="since node start"><Reasons label="Refused requests" of={o.refused} words={refusalLabels} /></Section>
        <Section title="Listeners">
          <Table
            label="Listeners" rows={listeners} id={(l) => l.name} empty="No listeners are configured, so clients cannot connect."
            columns={[
              { head: 'Name', cell: (l) => l.name },
              { head: 'Address', cell: (l) => <span class="mono">{l.type} {l.address}{l.path}</span> },
              { head: 'Connections', num: true, cell: (l) => count(l.connections) },
            ]}
          />
        </Section>
      </div>
    </>
  )
}

/** Charts of the metric time series. The legends take current values from the overview, so that they match the tiles above. */
function MetricCharts({ route, now }: { route: Route; now?: Overview }) {
  return (
    <Charts
      route={route} path={withQuery('history', { node: nodeOf(route) })}
      draw={(s, span) => (
        <>
          <Chart title="Messages per second" span={span} show={brief} lines={[{ name: 'out', values: s.messages_out, now: now?.rates.messages_out }, { name: 'in', values: s.messages_in, now: now?.rates.messages_in }]} />
          <Chart title="Connections" span={span} show={brief} lines={[{ name: 'open', values: s.connections, now: now?.connections }]} />
          {s.nodes && <Chart title="Nodes" span={span} show={brief} lines={[{ name: 'reporting', values: s.nodes, now: now?.nodes?.length }]} />}
          {s.nodes && <Chart title="Connects per second" span={span} show={brief} lines={[{ name: 'accepted', values: s.connects, now: now?.rates.connects }]} />}
          <Chart title="Queue depth" span={span} show={brief} lines={[{ name: 'messages', values: s.queue_messages, now: now?.queues.messages }]} />
          {['Delivery', 'Ack', 'Disk'].map((name) => {
            const key = name.toLowerCase() as 'delivery' | 'ack' | 'disk'
            // A latency of 0 means that nothing was measured.
            return <Chart title={`${name} latency`} span={span} show={wait} lines={(['p99', 'p50'] as const).map((p) => ({ name: p, values: s[`${key}_latency_${p}`].map((ms) => ms || null), now: now?.latency[key][p] || null }))} />
          })}
          <Chart title="Memory" span={span} show={bytes} lines={[{ name: 'heap', values: s.memory_used, now: now?.memory.used }]} />
          <Chart title="Dropped and refused per second" span={span} show={brief} lines={[{ name: 'dropped', values: s.dropped, now: now?.rates.dropped }, { name: 'refused', values: s.refused, now: now?.rates.refused }]} />
        </>
      )}
    />
  )
}

const drops: Record<string, string> = {
  slow_consumer: 'slow subscriber',
  queue_full: 'session queue full',
  expired: 'message expired',
  too_large: 'message too large',
  group_backlog_full: 'group backlog full',
  slow_node: 'slow cluster node',
  offline: 'QoS 0 message for an offline subscriber',
  not_authorized: 'authorization revoked',
  rejected: 'rejected by the subscriber',
  session_ended: 'session ended with queued messages',
  session_share_full: 'sessions at their share of the disk or memory',
  session_abandoned: 'abandoned session deleted on a nearly full disk',
  session_purged: 'session purged by an operator',
  unacknowledged: 'session ended with unacknowledged messages',
  replay_overflow: 'buffer full during history replay',
  no_group_member: 'shared subscription has no members',
  retained_full: 'retained store full',
  storage_error: 'disk write failed',
  node_unreachable: 'cluster node unreachable',
  bridge_loop: 'bridge loop',
  queue_overflow: 'durable queue full',
  queue_expired: 'message expired in a durable queue',
  queue_purged: 'durable queue or consumer group purged or deleted',
  queue_filtered: 'excluded by all consumer group filters',
  undeliverable: 'undeliverable dead letter',
}

const refusalLabels: Record<string, string> = {
  password: 'invalid username, password or token',
  not_authorized: 'connection not authorized',
  client_id: 'invalid client ID',
  no_answer: 'authentication timed out',
  publish: 'publish refused',
  other: 'connection refused for another reason',
}

function Reasons({ label, of, words }: { label: string; of: Record<string, number>; words: Record<string, string> }) {
  const rows = Object.entries(of).filter(([, n]) => n > 0).sort((a, b) => b[1] - a[1])
  return <Table label={label + ' by reason'} rows={rows} id={([reason]) => reason} empty="None." columns={[{ head: 'Reason', cell: ([reason]) => words[reason] ?? reason }, { head: 'Count', num: true, cell: ([, n]) => count(n) }]} />
}
