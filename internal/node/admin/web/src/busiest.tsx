// The clients with the highest message rates.
import { clientPath, type Schema, withQuery } from './client'
import { useData, useList } from './data'
import { byteRate, rate } from './format'
import { nodeOf } from './nodes'
import { countCell } from './queues'
import { type Route, selectedTenant } from './route'
import { ClientLink, rootOf } from './tenancy'
import { ErrorMessage, PartialNote, Table } from './ui'

type Busy = Schema<'Busy'>

const shown = 10

export function Busiest({ route }: { route: Route }) {
  const { data, failure } = useList<Busy>(withQuery('busiest?by=clients&limit=1000', { node: nodeOf(route) }), 1000, 3)
  const rows = data?.items.filter((c) => c.name.startsWith(rootOf(selectedTenant()))).slice(0, shown)
  return (
    <>
      <ErrorMessage failure={failure} />
      <PartialNote missing={data?.missing} />
      {(data || !failure) && (
        <Table
          label="Busiest clients" rows={rows} id={(c) => c.name} empty="No traffic was measured in the last 2 seconds."
          columns={[
            { head: 'Client ID', cell: (c) => <><ClientLink id={c.name} /> <Throttled id={c.name} /></> },
            { head: 'Published', num: true, cell: (c) => countCell(c.messages_in, rate) },
            { head: 'Received', num: true, cell: (c) => countCell(c.messages_out, rate) },
            { head: 'Payload published', num: true, wide: true, cell: (c) => countCell(c.bytes_in, byteRate) },
            { head: 'Payload received', num: true, wide: true, cell: (c) => countCell(c.bytes_out, byteRate) },
          ]}
        />
      )}
    </>
  )
}

function Throttled({ id }: { id: string }) {
  const { data } = useData<{ throttled?: string }>(clientPath('clients', id), 10)
  return data?.throttled ? <small class="mark warn" title={data.throttled}>throttled</small> : null
}
