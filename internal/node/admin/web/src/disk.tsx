// What uses the disk of each node.
import { type Schema, withQuery } from './client'
import { useData } from './data'
import { bytes } from './format'
import { ErrorMessage, Section, Table } from './ui'

type DiskUsage = Schema<'DiskUsage'>

const kinds: Record<string, string> = {
  queue: 'Queue',
  backlog: 'Backlog',
  connector: 'Connector',
  sessions: 'Persistent sessions',
  retained: 'Retained messages',
  history: 'Message history',
  reclaimable: 'Reclaimable space',
}

/** Lists the largest users of the disk, for one node or for each node of a cluster. */
export function DiskUsers({ node, whole }: { node?: string; whole: boolean }) {
  const { data, failure } = useData<DiskUsage>(withQuery('disk', { node, limit: whole ? 3 : 8 }), 10)
  const rows = data?.nodes.flatMap((n) => n.items.map((item) => ({ ...item, node: n.node })))
  type Row = NonNullable<typeof rows>[number]
  return (
    <Section title="Disk usage" note={whole ? 'largest items of each node' : 'largest items'}>
      <ErrorMessage failure={failure} />
      {(rows || !failure) && (
        <Table<Row>
          label="Disk usage" rows={rows} id={(r) => `${r.node}/${r.kind}/${r.name}`} empty="No data is stored."
          columns={[
            ...(whole ? [{ head: 'Node', cell: (r: Row) => r.node }] : []),
            { head: 'Data', cell: (r) => <>{kinds[r.kind] ?? r.kind} {r.name && <span class="mono">{r.name}</span>}</> },
            { head: 'Size', num: true, cell: (r) => bytes(r.bytes) },
            { head: 'Purge command', wide: true, cell: (r) => (r.command ? <span class="mono">{r.command}</span> : <span class="zero">–</span>) },
          ]}
        />
      )}
    </Section>
  )
}
