// The list of shared subscription groups that have a backlog.
import { callApi, type Schema, withQuery } from './client'
import { useList } from './data'
import { DialogButton } from './dialog'
import { brief, bytes, count, plural } from './format'
import { useHasRole } from './me'
import { FailureCell, type Message, Payload } from './messages'
import { countCell, NameSearch, Pagination } from './queues'
import { href, type Route } from './route'
import { Age, ErrorMessage, Table, Time } from './ui'

type Group = Schema<'SharedGroup'>

/** Runs an operation on the backlog of a group. */
const operate = <T,>(verb: string, g: Group) => callApi<T>('POST', 'shared-groups/' + verb, { name: g.name })

const holdsDeadLetters = (g: Group) => /^\$share\/[^/]*\$dlq\//.test(g.name)

function Actions({ g }: { g: Group }) {
  const hasRole = useHasRole()
  const redrive = async () => {
    const r = await operate<Schema<'Redriven'>>('redrive', g)
    return `${plural(r.moved, 'message')} redriven.` + (r.expired ? ` ${count(r.expired)} skipped because they have expired.` : '')
  }
  if (!hasRole('operator')) return null
  return (
    <div class="actions">
      {g.depth > 0 && holdsDeadLetters(g) && (
        <DialogButton label="Redrive…" title="Redrive the dead letters" verb="Redrive" run={redrive}>
          <p>Moves {plural(Math.min(g.depth, 10_000), 'dead letter')} back to the group's backlog. Its workers receive them again.</p>
        </DialogButton>
      )}
      {g.depth > 0 && (
        <DialogButton label="Purge…" title="Purge the backlog" verb="Purge backlog" typed={g.name} danger run={async () => `${plural((await operate<Schema<'Purged'>>('purge', g)).dropped, 'message')} purged.`}>
          <p>Deletes {plural(g.depth, 'message')} ({bytes(g.bytes)}) from the group's backlog. This cannot be undone.</p>
        </DialogButton>
      )}
      {g.members === 0 && (
        <DialogButton label="Delete…" title="Delete the backlog" verb="Delete backlog" typed={g.name} danger run={async () => { await operate('delete', g); return 'Backlog deleted.' }}>
          <p>Deletes the backlog and its {plural(g.depth, 'message')}, and stores no further messages for the group. This cannot be undone.</p>
        </DialogButton>
      )}
    </div>
  )
}

export const Groups = ({ route }: { route: Route }) => (route.path[1] ? <GroupMessages route={route} key={route.path[1]} /> : <GroupList route={route} />)

/** Lists the messages in the backlog of a group, or its dead letters. */
function GroupMessages({ route }: { route: Route }) {
  const name = route.path[1], partition = route.query.get('partition') ?? '0', offset = route.query.get('offset') ?? '0'
  const g = useList<Group>(withQuery('shared-groups', { limit: 1000, search: name }), 1000, 3).data?.items.find((g) => g.name === name)
  const { data, failure } = useList<Message>(withQuery('shared-groups/messages', { name, partition, offset, limit: 50 }), 50, 5)
  const isDead = !!g && holdsDeadLetters(g)
  return (
    <>
      <div class="head"><h2 class="mono name">{name}{g && <small>{plural(g.depth, isDead ? 'dead letter' : 'message')}</small>}</h2>{g && <Actions g={g} />}</div>
      <ErrorMessage failure={failure} />
      {(data || !failure) && (
        <div class="letters">
          <Table
            log label="Messages" rows={data?.items.filter((m) => !m.settled)} id={(m) => m.offset} empty="No messages on this page."
            columns={[
              { head: 'Time', cell: (m) => <Time at={m.time} /> },
              { head: 'Topic', cell: (m) => <span class="mono name">{m.levels}</span> },
              ...(isDead ? [{ head: 'Reason', cell: (m: Message) => <FailureCell m={m} /> }] : []),
              { head: 'Payload', cell: (m) => <Payload m={m} /> },
            ]}
          />
          <p class="more">
            <a href={href(['groups'])}>All groups</a>
            {offset !== '0' && <a href={href(route.path, { partition })}>First page</a>}
            {data?.next && <a href={href(route.path, { partition, offset: data.next })}>Next page</a>}
            {g && g.partitions > 1 && Array.from({ length: g.partitions }, (_, i) => <a key={i} href={href(route.path, { partition: i })} aria-current={String(i) === partition || undefined}>Part {i}</a>)}
          </p>
        </div>
      )}
    </>
  )
}

function GroupList({ route }: { route: Route }) {
  const after = route.query.get('after') ?? '', search = route.query.get('search') ?? ''
  const { data, failure } = useList<Group>(withQuery('shared-groups', { limit: 100, after, search }), 100, 3)
  return (
    <>
      <NameSearch search={search} path={['groups']} />
      <ErrorMessage failure={failure} />
      {(data || !failure) && (
        <div>
          <Table
            log label="Shared subscriptions" rows={data?.items} id={(g) => g.name}
            columns={[
              { head: 'Group', cell: (g) => <a href={href(['groups', g.name])}>{g.name}</a> },
              { head: 'Members', num: true, wide: true, cell: (g) => (g.expires ? <span class="warn">0, until <Time at={g.expires} /></span> : countCell(g.members)) },
              { head: 'Connected', num: true, cell: (g) => <>{g.connected || !g.depth ? countCell(g.connected) : <span class="warn">0</span>}<span class="narrow"> connected</span></> },
              { head: 'Depth', num: true, cell: (g) => <><span class="narrow">depth </span>{countCell(g.depth)}</> },
              { head: 'Oldest message', num: true, wide: true, cell: (g) => <Age of={g.oldest} /> },
              { head: 'In flight', num: true, wide: true, cell: (g) => countCell(g.in_flight) },
              { head: 'Dropped', num: true, wide: true, cell: (g) => countCell(g.dropped, brief) },
              { head: 'Size', num: true, wide: true, cell: (g) => countCell(g.bytes, bytes) },
              { head: 'Actions', cell: (g) => <Actions g={g} /> },
            ]}
            empty={search ? 'No group matches.' : <>No group has a backlog. One gets it when a persistent session subscribes to <code>$share/GROUP/FILTER</code> with QoS 1 or 2.</>}
          />
          <Pagination after={after} next={data?.next} path={['groups']} keep={{ search }} />
        </div>
      )}
    </>
  )
}
