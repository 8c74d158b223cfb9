// The list of shared subscription groups that have a backlog.
import { callApi, withQuery } from './client'
import { useList } from './data'
import { brief, bytes, count } from './format'
import { useHasRole } from './me'
import { countCell, NameSearch, Pagination } from './queues'
import type { Route } from './route'
import { Age, DialogButton, ErrorMessage, Table } from './ui'

interface Group extends Record<'members' | 'connected' | 'depth' | 'in_flight' | 'bytes' | 'dropped', number> {
  name: string
  oldest?: string
  expires?: string
}

/** Runs an operation on the backlog of a group. */
const operate = <T,>(verb: string, g: Group) => callApi<T>('POST', 'shared-groups/' + verb, { name: g.name })

export function Groups({ route }: { route: Route }) {
  const hasRole = useHasRole()
  const after = route.query.get('after') ?? '', search = route.query.get('search') ?? ''
  const { data, failure } = useList<Group>(withQuery('shared-groups', { limit: 100, after, search }), 100, 3)
  const purge = (g: Group) => hasRole('operator') && g.depth > 0 && (
    <DialogButton
      label="Purge…" title="Purge the backlog" verb="Purge backlog" typed={g.name} danger
      run={async () => `${count((await operate<{ dropped: number }>('purge', g)).dropped)} messages purged.`}
    >
      <p>Deletes all {count(g.depth)} messages ({bytes(g.bytes)}) that wait for the group. This cannot be undone.</p>
    </DialogButton>
  )
  const remove = (g: Group) => hasRole('operator') && g.members === 0 && (
    <DialogButton
      label="Delete…" title="Delete the backlog" verb="Delete backlog" typed={g.name} danger
      run={async () => { await operate('delete', g); return 'Backlog deleted.' }}
    >
      <p>Deletes the backlog and its {count(g.depth)} messages, and stores no further messages for the group. This cannot be undone.</p>
    </DialogButton>
  )
  const redrive = (g: Group) => hasRole('operator') && g.depth > 0 && /^\$share\/[^/]*\$dlq\//.test(g.name) && (
    <DialogButton
      label="Redrive…" title="Redrive the dead letters" verb="Redrive"
      run={async () => {
        const r = await operate<{ moved: number, expired: number }>('redrive', g)
        return `${count(r.moved)} messages moved.` + (r.expired ? ` ${count(r.expired)} skipped because they have expired.` : '')
      }}
    >
      <p>Moves up to 10,000 dead letters back to the group's backlog. Its workers receive them again.</p>
    </DialogButton>
  )
  return (
    <>
      <NameSearch search={search} path={['groups']} />
      <ErrorMessage failure={failure} />
      {(data || !failure) && (
        <div>
          <Table
            label="Shared subscriptions" rows={data?.items} id={(g) => g.name}
            columns={[
              { head: 'Group', cell: (g) => g.name },
              { head: 'Members', num: true, wide: true, cell: (g) => (g.expires ? <span class="warn">0, until {new Date(g.expires).toLocaleTimeString()}</span> : countCell(g.members)) },
              { head: 'Connected', num: true, cell: (g) => (g.connected || !g.depth ? countCell(g.connected) : <span class="warn">0</span>) },
              { head: 'Depth', num: true, cell: (g) => countCell(g.depth) },
              { head: 'Oldest message', num: true, wide: true, cell: (g) => <Age of={g.oldest} /> },
              { head: 'In flight', num: true, wide: true, cell: (g) => countCell(g.in_flight) },
              { head: 'Dropped', num: true, wide: true, cell: (g) => countCell(g.dropped, brief) },
              { head: 'Size', num: true, wide: true, cell: (g) => countCell(g.bytes, bytes) },
              { head: 'Actions', cell: (g) => <>{redrive(g)} {purge(g)} {remove(g)}</> },
            ]}
            empty={search ? 'No group matches.' : <>No group has a backlog. One gets it when a persistent session subscribes to <code>$share/GROUP/FILTER</code> with QoS 1 or 2.</>}
          />
          <Pagination after={after} next={data?.next} path={['groups']} keep={{ search }} />
        </div>
      )}
    </>
  )
}
