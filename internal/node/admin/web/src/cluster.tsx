// The cluster's nodes, as seen by the node that serves the dashboard.
import { callApi, pathOf, type Schema, withQuery } from './client'
import { useData } from './data'
import { Damage, DialogButton } from './dialog'
import { count, plural, wait } from './format'
import { useHasRole } from './me'
import { countCell } from './queues'
import { ActionButton, ErrorMessage, Field, Head, Table, text } from './ui'

type Cluster = Schema<'Cluster'>
type Standby = Schema<'ClusterStandby'>
type Node = Schema<'ClusterNode'>
type Moves = Schema<'PendingMoves'>

const nameOf = (n: Node) => n.name || String(n.number)
const hasZones = (c: Cluster) => c.nodes.some((n) => n.zone)

/** Describes a Raft group by what it stores. */
function describeGroup(group: string): string {
  if (group === 'catalog') return 'the cluster metadata'
  if (group.startsWith('sessions ')) return 'persistent sessions'
  if (group.startsWith('.history')) return 'the message history'
  return 'the queue ' + group.split('/')[0]
}

function Tolerance({ cluster }: { cluster: Cluster }) {
  const t = cluster.fault_tolerance
  const figure = (n: number) => <strong class={n ? undefined : 'bad'}>{n}</strong>
  return (
    <p>
      Replication factor: <strong>{cluster.replication_factor}</strong>.
      Node failures tolerated now: {t ? figure(t.nodes) : `unknown (${cluster.fault_tolerance_error})`}
      {t && 2 * t.nodes + 1 < cluster.replication_factor && ` (limited by ${describeGroup(t.limited_by)})`}.
      {t && hasZones(cluster) && <> Zone failures tolerated now: {figure(t.zones)}.</>}
    </p>
  )
}

export function ClusterView() {
  const hasRole = useHasRole()
  const { data, failure } = useData<Cluster>('cluster?fault_tolerance=true', 2)
  const { data: moves } = useData<Moves>(data && 'cluster/moves', 10)
  const alone = failure?.status === 404
  return (
    <>
      <Head title="Cluster">
        {data && hasRole('admin') && <ActionButton label="Rebalance" run={async () => { await callApi('POST', 'cluster/rebalance'); return 'Rebalancing replicas and partition leaders.' }} />}
      </Head>
      {alone
        ? <div class="empty">This node is standalone, so its data is not replicated. To form a cluster, set <code>cluster.address</code> and <code>cluster.join</code>, or run <code>millrace serve --cluster ADDRESS --join ADDRESS,…</code>. With three nodes, queues survive the failure of one node.</div>
        : <ErrorMessage failure={failure} />}
      {data && <Tolerance cluster={data} />}
      {moves && moves.leaderships + moves.replicas > 0 && <p role="status">In progress: {count(moves.replicas)} replica moves and {count(moves.leaderships)} leadership transfers.</p>}
      {data !== undefined && data.groups_without_quorum > 0 && <p class="trouble" role="alert">Raft groups without a quorum: {count(data.groups_without_quorum)}. Their queues and persistent sessions are unavailable. Start the nodes that are down, or free their disk space.</p>}
      {(data || !failure) && (
        <Table
          label="Nodes" rows={data?.nodes} id={(n) => n.number} empty="No nodes."
          columns={[
            { head: 'Node', cell: (n) => <>{nameOf(n)} <small>ID {n.number}{n.number === data?.node && ', this node'}</small></> },
            { head: 'State', cell: (n) => (!n.up && n.number !== data?.node ? <span class="bad">down</span> : n.disk_low ? <span class="bad">low disk</span> : n.lagging ? <span class="warn">lagging</span> : n.drained ? <span class="warn">drained</span> : 'up') },
            ...(data && hasZones(data) ? [{ head: 'Zone', wide: true, cell: (n: Node) => n.zone ?? '' }] : []),
            { head: 'Replicas', num: true, wide: true, cell: (n) => countCell(n.replicas) },
            { head: 'Partition leaders', num: true, wide: true, cell: (n) => countCell(n.leads) },
            { head: 'Out of sync', num: true, cell: (n) => (n.out_of_sync ? <span class="bad">{count(n.out_of_sync)}</span> : countCell(0)) },
            { head: 'Lag', num: true, wide: true, cell: (n) => countCell(n.lag_ms, wait) },
            { head: 'Round-trip time', num: true, wide: true, cell: (n) => countCell(n.round_trip_ms, wait) },
            { head: 'Address', wide: true, cell: (n) => <span class="mono address">{n.address}</span> },
            ...(hasRole('admin') ? [{ head: 'Actions', cell: (n: Node) => <NodeActions n={n} cluster={data!} /> }] : []),
          ]}
        />
      )}
      {data?.standbys && <Standbys list={data.standbys} />}
    </>
  )
}

/** The lag in seconds from which the nodes raise the alarm standby_behind. */
const maxLag = 30

function Standbys({ list }: { list: Standby[] }) {
  const hasRole = useHasRole()
  const remove = (s: Standby) => (
    <DialogButton
      label="Remove…" title={`Remove standby ${s.name}`} verb="Remove standby" typed={s.name} danger
      run={async () => { await callApi('DELETE', pathOf('cluster', 'standbys', s.name)); return `Standby ${s.name} removed from the cluster.` }}
    >
      <p>The standby gets no more data. To add it again, start it with an empty data directory.</p>
    </DialogButton>
  )
  return (
    <>
      <h2>Standbys</h2>
      <Table
        label="Standbys" rows={list} id={(s) => s.name} empty="No standbys."
        columns={[
          { head: 'Standby', cell: (s) => s.name },
          { head: 'State', cell: (s) => (!s.up ? <span class="bad">down</span> : s.disk_full ? <span class="bad">disk full</span> : 'up') },
          { head: 'Recovery point', cell: (s) => (s.lag_seconds === undefined ? <span class="warn">none yet</span> : <span class={s.lag_seconds < maxLag ? undefined : 'bad'}>{s.lag_seconds.toFixed(1)} s ago</span>) },
          ...(hasRole('admin') ? [{ head: 'Actions', cell: remove }] : []),
        ]}
      />
    </>
  )
}

function NodeActions({ n, cluster }: { n: Node; cluster: Cluster }) {
  const all = cluster.nodes, here = n.number === cluster.node
  const tolerance = (nodes: number) => (Math.min(cluster.replication_factor, nodes) - 1) >> 1
  const left = tolerance(all.length - 1)
  const name = nameOf(n), path = pathOf('cluster', 'nodes', n.number)
  return (
    <div class="actions">
      {n.drained
        ? <ActionButton label="Undrain" run={async () => { await callApi('DELETE', path + '/drain'); return `Node ${name} undrained. It can lead partitions again.` }} />
        : (
          <DialogButton label="Drain…" title={`Drain node ${name}`} verb="Drain node" run={async () => { await callApi('PUT', path + '/drain'); return `Draining node ${name}. Partition leadership is moving to other nodes.` }}>
            <p>Moves {plural(n.leads, 'leadership')} to the other nodes, and gives this node no new replicas. Its clients stay connected.</p>
          </DialogButton>
        )}
      {!here && (
        <DialogButton
          label="Remove…" title={`Remove node ${name}`} verb="Remove node" typed={name} danger
          run={async (form) => { await callApi('DELETE', withQuery(path, { heir: text(form, 'heir') })); return `Node ${name} removed from the cluster.` }}
        >
          <p>Use this to decommission a node or to remove a permanently failed node. Removal completes when its replicas have moved to other nodes.</p>
          {left < tolerance(all.length) && <Damage text={`with ${plural(all.length - 1, 'node')} left, the cluster tolerates ${left ? 'only ' + plural(left, 'node failure') : 'no further node failure'}`} />}
          <Field label="Move replicas to"><select name="heir"><option value="">all other nodes</option>{all.filter((o) => o !== n).map((o) => <option key={o.number} value={o.number}>{nameOf(o)}</option>)}</select></Field>
        </DialogButton>
      )}
    </div>
  )
}
