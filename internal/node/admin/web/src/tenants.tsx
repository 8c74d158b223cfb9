// The list of tenants with their clients and traffic.
import { withQuery } from './client'
import { useList } from './data'
import { bytes } from './format'
import { countCell, Pagination } from './queues'
import { href, type Route } from './route'
import { ErrorMessage, PartialNote, Table } from './ui'

interface Tenant {
  name: string
  clients: number
  queues: number
  messages_in: number
  messages_out: number
  bytes_in: number
  bytes_out: number
}

export function Tenants({ route }: { route: Route }) {
  const after = route.query.get('after') ?? ''
  const { data, failure } = useList<Tenant>(withQuery('tenants', { limit: 100, after }), 100, 5)
  return (
    <>
      <ErrorMessage failure={failure} />
      <PartialNote missing={data?.missing} />
      {(data || !failure) && (
        <div>
          <Table
            label="Tenants" rows={data?.items} id={(t) => t.name}
            columns={[
              { head: 'Tenant', cell: (t) => <a href={href(['clients'], { id: `$tenants/${t.name}/` })}>{t.name}</a> },
              { head: 'Connected clients', num: true, cell: (t) => countCell(t.clients) },
              { head: 'Queues', num: true, wide: true, cell: (t) => countCell(t.queues) },
              { head: 'Messages in', num: true, cell: (t) => countCell(t.messages_in) },
              { head: 'Messages out', num: true, cell: (t) => countCell(t.messages_out) },
              { head: 'Payload in', num: true, wide: true, cell: (t) => countCell(t.bytes_in, bytes) },
              { head: 'Payload out', num: true, wide: true, cell: (t) => countCell(t.bytes_out, bytes) },
            ]}
            empty={<>No tenant has connected. To give a customer its own topics and client IDs, assign its users to a tenant: <code>millrace user add anna --tenant acme</code></>}
          />
          <Pagination after={after} next={data?.next} path={['tenants']} />
          {!!data?.items.length && <p class="quiet">Each node counts traffic from its last start.</p>}
        </div>
      )}
    </>
  )
}
