// The nodes of a cluster in cluster-wide views: their load, and the filter that restricts a view to one node.
import type { ComponentChildren } from 'preact'
import { Alarms } from './alarms'
import type { Schema } from './client'
import { useData } from './data'
import { bytes, count, rate } from './format'
import type { Overview } from './overview'
import { href, type Route, setQuery } from './route'
import { Section, Table, Time } from './ui'

export type NodeSummary = Schema<'NodeSummary'>

/** Returns the node that the view is restricted to, if any. */
export const nodeOf = (route: Route) => route.query.get('node') || undefined

const namesOf = (o: Overview) => [...o.nodes!.map((n) => n.name), ...(o.missing ?? [])].sort()

/** Selects all nodes or one. It is hidden on a standalone node. */
export function NodeFilter({ route }: { route: Route }) {
  const { data: o } = useData<Overview>('overview', 10)
  if (!o?.nodes) return null
  return (
    <select name="node" aria-label="Node" value={nodeOf(route) ?? ''} onChange={(e) => setQuery({ node: e.currentTarget.value || undefined, after: undefined })}>
      <option value="">All nodes</option>
      {namesOf(o).map((name) => <option key={name}>{name}</option>)}
    </select>
  )
}

/** Names the nodes that are down. Every view shows it except the overview, which lists all alarms. */
export function NodesDown() {
  const { data: o } = useData<Overview>('overview', 10)
  return <Alarms list={o?.alarms.filter((a) => a.code === 'node_down') ?? []} />
}

/** Lists the nodes of a cluster with their load, including those that did not respond. */
export function NodeLoad({ o }: { o: Overview }) {
  const find = (name: string) => o.nodes!.find((n) => n.name === name)
  const cell = (show: (n: NodeSummary) => ComponentChildren) => (name: string) => { const n = find(name); return (n && show(n)) ?? <span class="zero">–</span> }
  const state = (name: string) => {
    const n = find(name), alarm = o.alarms.find((a) => a.code === 'node_down' && a.subject === name)
    if (n) return n.ready ? 'up' : <span class="warn">not ready</span>
    return <b class={alarm?.severity === 'warning' ? 'warn' : 'bad'}>{alarm ? <>down since <Time at={alarm.since} /></> : 'no response'}</b>
  }
  return (
    <Section title="Nodes">
      <Table
        label="Nodes" rows={namesOf(o)} id={String} empty=""
        columns={[
          { head: 'Node', cell: (name) => <a href={href([], { node: name })}>{name}</a> },
          { head: 'State', cell: state },
          { head: 'Zone', wide: true, cell: cell((n) => n.zone) },
          { head: 'Connections', num: true, cell: cell((n) => count(n.connections)) },
          { head: 'Messages in', num: true, wide: true, cell: cell((n) => rate(n.messages_in)) },
          { head: 'Messages out', num: true, wide: true, cell: cell((n) => rate(n.messages_out)) },
          { head: 'Memory', num: true, cell: cell((n) => bytes(n.memory.resident || n.memory.used)) },
          { head: 'Free disk', num: true, cell: cell((n) => <span class={n.disk.full ? 'bad' : undefined}>{bytes(n.disk.free)}</span>) },
          { head: 'Version', wide: true, cell: cell((n) => n.version) },
        ]}
      />
    </Section>
  )
}
