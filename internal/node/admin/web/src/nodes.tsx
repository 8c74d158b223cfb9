// The nodes of a cluster in cluster-wide views: their load, and the filter that restricts a view to one node.
import { useData } from './data'
import { bytes, count, rate } from './format'
import type { Overview } from './overview'
import { href, type Route, setQuery } from './route'
import { Section, Table } from './ui'

export interface NodeSummary {
  name: string
  zone?: string
  version: string
  ready: boolean
  clients: number
  messages_in: number
  messages_out: number
  memory: { used: number; resident: number }
  disk: { free: number; full: boolean }
}

/** Returns the node that the view is restricted to, if any. */
export const nodeOf = (route: Route) => route.query.get('node') || undefined

/** Selects all nodes or one. It is hidden on a standalone node. */
export function NodeFilter({ route }: { route: Route }) {
  const { data: o } = useData<Overview>('overview', 10)
  if (!o?.nodes) return null
  return (
    <select name="node" aria-label="Node" value={nodeOf(route) ?? ''} onChange={(e) => setQuery({ node: e.currentTarget.value || undefined, after: undefined })}>
      <option value="">All nodes</option>
      {[...o.nodes.map((n) => n.name), ...(o.missing ?? [])].sort().map((name) => <option key={name}>{name}</option>)}
    </select>
  )
}

export function NodeLoad({ nodes }: { nodes: NodeSummary[] }) {
  return (
    <Section title="Nodes">
      <Table
        label="Nodes" rows={nodes} id={(n) => n.name} empty="No node responded."
        columns={[
          { head: 'Node', cell: (n) => <><a href={href([], { node: n.name })}>{n.name}</a>{!n.ready && <span class="warn"> not ready</span>}</> },
          { head: 'Zone', wide: true, cell: (n) => n.zone ?? <span class="zero">–</span> },
          { head: 'Clients', num: true, cell: (n) => count(n.clients) },
          { head: 'Messages in', num: true, wide: true, cell: (n) => rate(n.messages_in) },
          { head: 'Messages out', num: true, wide: true, cell: (n) => rate(n.messages_out) },
          { head: 'Memory', num: true, cell: (n) => bytes(n.memory.resident || n.memory.used) },
          { head: 'Free disk', num: true, cell: (n) => <span class={n.disk.full ? 'bad' : undefined}>{bytes(n.disk.free)}</span> },
          { head: 'Version', wide: true, cell: (n) => n.version },
        ]}
      />
    </Section>
  )
}
