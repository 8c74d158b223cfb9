// Details of a durable queue: metrics, and tabs for consumers, messages, dead letters, partitions and settings.
import { AlarmsOf } from './alarms'
import { Chart, Charts } from './chart'
import { callApi, Failure, pathOf, type Schema, withQuery } from './client'
import { useData, useList } from './data'
import { DialogButton, unconfirmed } from './dialog'
import { brief, bytes, count, plural } from './format'
import { useHasRole } from './me'
import { DeadLetters, Messages, PublishMessage } from './messages'
import { countCell, Pagination, type Queue } from './queues'
import { href, type Route } from './route'
import { Settings } from './settings'
import { ActionButton, Age, ErrorMessage, Figure, Figures, Head, Table, Tabs, text, Time } from './ui'

export function QueueView({ route }: { route: Route }) {
  const [, name, tab = 'groups'] = route.path
  const hasRole = useHasRole()
  const path = pathOf('queues', name)
  const { data: q, failure } = useData<Queue>(path, 2)
  const letters = name.endsWith('.dlq')
  const most = Number(q?.settings?.max_depth ?? 0)
  const tabs: [string, string, string][] = [
    ['groups', 'Consumers', href(['queues', name])],
    ['messages', 'Messages', href(['queues', name, 'messages'])],
    ['partitions', 'Partitions', href(['queues', name, 'partitions'])],
    ['settings', 'Settings', href(['queues', name, 'settings'])],
  ]
  if (!letters) tabs.splice(2, 0, ['letters', q?.dead_letters ? `Dead letters (${brief(q.dead_letters)})` : 'Dead letters', href(['queues', name, 'letters'])])
  return (
    <>
      <Head title={name} trail={['Queues', href(['queues'])]}>
        {q && tab !== 'letters' && <Actions q={q} hasRole={hasRole} />}
      </Head>
      <ErrorMessage failure={failure} />
      <AlarmsOf queue={name} />
      {q && (
        <>
          <Figures>
            <Figure name="Depth" note={most ? `limit ${brief(most)}` : 'pending messages'} alarm={most > 0 && q.depth >= 0.9 * most}>{brief(q.depth)}</Figure>
            <Figure name="In flight" note="awaiting acknowledgment">{brief(q.in_flight)}</Figure>
            {!letters && <Figure name="Dead letters" alarm={q.dead_letters > 0}>{brief(q.dead_letters)}</Figure>}
            {q.unmatched > 0 && <Figure name="Unmatched" note="by any consumer group" alarm>{brief(q.unmatched)}</Figure>}
            <Figure name="Stored messages" note={q.oldest ? <>{bytes(q.bytes)}, oldest <Age of={q.oldest} /></> : bytes(q.bytes)}>{brief(q.messages)}</Figure>
            <Figure name="Dropped" note="by limits and purges">{brief(q.dropped)}</Figure>
            <Figure name="Delivery" note={q.paused ? 'messages stay queued' : undefined}>{q.paused ? <span class="warn">paused</span> : 'active'}</Figure>
          </Figures>
          <div>
            <Tabs label={'Sections of queue ' + name} items={tabs} current={tab} />
            {tab === 'groups' && <Groups name={name} route={route} />}
            {tab === 'messages' && <Messages name={name} partitions={q.partitions} route={route} />}
            {tab === 'letters' && <DeadLetters name={name} total={q.dead_letters} route={route} />}
            {tab === 'partitions' && <Partitions name={name} route={route} />}
            {tab === 'settings' && <Settings q={q} />}
          </div>
          {tab === 'groups' && <QueueCharts route={route} name={name} depth={q.depth} />}
        </>
      )}
    </>
  )
}

/** Charts of a queue's depth and message rates. If the queue belongs to a connector, set connector to its directions. */
export function QueueCharts({ route, name, depth, connector }: { route: Route; name: string; depth: number; connector?: { out: boolean; in: boolean } }) {
  return (
    <Charts
      route={route} path={pathOf('queues', name, 'history')}
      draw={(s, span) => !s.depth?.some((v) => v !== null)
        ? <p class="quiet">No measurements yet. Charts start about 30 seconds after a queue is created, and exist for up to 100 queues.</p>
        : (
          <>
            {connector?.out !== false && <Chart title={connector ? 'Backlog' : 'Depth'} span={span} show={brief} lines={[{ name: 'messages', values: s.depth, now: depth }]} />}
            {connector?.out !== false && <Chart title="Messages per second" span={span} show={brief} lines={[{ name: 'out', values: s.messages_out }, { name: 'in', values: s.messages_in }]} />}
            {connector?.in && <Chart title="Inbound messages per second" span={span} show={brief} lines={[{ name: 'received', values: s.received }]} />}
          </>
        )}
    />
  )
}

function Actions({ q, hasRole }: { q: Queue; hasRole: ReturnType<typeof useHasRole> }) {
  const path = pathOf('queues', q.name)
  return (
    <>
      {hasRole('operator') && (
        <>
          <PublishMessage name={q.name} />
          {q.paused
            ? <ActionButton label="Resume" run={async () => { await callApi('POST', path + '/resume'); return `Queue ${q.name} resumed.` }} />
            : <ActionButton label="Pause" run={async () => { await callApi('POST', path + '/pause'); return `Queue ${q.name} paused. It still accepts new messages.` }} />}
          <DialogButton
            label="Purge…" title={`Purge queue ${q.name}`} verb="Purge queue" typed={q.name} danger
            run={async () => `${plural((await callApi<Schema<'Purged'>>('POST', path + '/purge')).dropped, 'message')} purged.`}
          >
            <p>Deletes {plural(q.messages, 'message')} ({bytes(q.bytes)}) for every consumer group. This cannot be undone.{q.dead_letters > 0 && ' The dead letters are kept.'}</p>
          </DialogButton>
        </>
      )}
      {hasRole('admin') && (
        <DialogButton
          label="Delete…" title={`Delete queue ${q.name}`} verb="Delete queue" typed={q.name} danger
          run={async () => { await callApi('DELETE', path); location.hash = href(['queues']); return `Queue ${q.name} deleted.` }}
        >
          <p>Deletes the queue, its {plural(q.messages, 'message')} ({bytes(q.bytes)}) and its consumer group offsets. This cannot be undone.</p>
        </DialogButton>
      )}
    </>
  )
}

type Group = Schema<'Group'>

function Groups({ name, route }: { name: string; route: Route }) {
  const hasRole = useHasRole()
  const after = route.query.get('after') ?? ''
  const path = pathOf('queues', name, 'groups')
  const { data, failure } = useList<Group>(withQuery(path, { limit: 100, after }), 100, 2)
  return (
    <>
      <ErrorMessage failure={failure} />
      <Table
        log label="Consumer groups" rows={data?.items} id={(g) => g.name}
        columns={[
          { head: 'Group', cell: (g) => <>{g.name}{g.stream && <small> stream</small>}{g.filter !== '#' && <small> {g.filter}</small>}</> },
          { head: 'Consumers', num: true, cell: (g) => (g.members ? <a href={href(['clients'], { topic: '$queue/' + name })} title="View consumers">{count(g.members)}<span class="narrow"> connected</span></a> : <span class={g.lag ? 'warn' : 'zero'}>none</span>) },
          { head: 'Lag', num: true, cell: (g) => <><span class="narrow">lag </span>{countCell(g.lag)}</> },
          { head: 'Oldest message', num: true, wide: true, cell: (g) => <Age of={g.oldest} /> },
          { head: 'In flight', num: true, wide: true, cell: (g) => countCell(g.in_flight) },
          { head: 'Deferred', num: true, wide: true, cell: (g) => countCell(g.waiting) },
          { head: 'Processed', num: true, wide: true, cell: (g) => countCell(g.settled) },
          { head: 'Dead letters', num: true, wide: true, cell: (g) => (g.dead_letters ? <span class="bad">{count(g.dead_letters)}</span> : countCell(0)) },
          { head: 'Expires', wide: true, cell: (g) => <Time at={g.expires} /> },
          ...(hasRole('operator') ? [{ head: 'Actions', cell: (g: Group) => <GroupActions path={pathOf('queues', name, 'groups', g.name)} g={g} /> }] : []),
        ]}
        empty={<>No consumer groups. Messages stay queued until a consumer subscribes: <code>millrace sub -g workers '$queue/{name}'</code></>}
      />
      <Pagination after={after} next={data?.next} path={['queues', name]} />
    </>
  )
}

function GroupActions({ path, g }: { path: string; g: Group }) {
  return (
    <div class="actions">
      <DialogButton
        label="Reset offset…" title={`Reset offset of ${g.name}`} verb="Reset offset"
        run={async (form, { confirm }) => {
          const place = text(form, 'place')
          if (['time', 'offset'].includes(place) && !text(form, place)) throw new Failure(`Enter the ${place}.`, 400)
          const to = place === 'offset' ? 'offset:' + text(form, 'offset') : place === 'time' ? 'time:' + new Date(text(form, 'time')).toISOString() : place
          if (place !== 'earliest' && g.lag > 0 && !confirm) throw unconfirmed(`the change skips ${place === 'latest' ? '' : 'up to '}${plural(g.lag, 'unprocessed message')}`)
          const moved = await callApi<Group>('POST', path + '/seek', { to })
          return `Offset of ${g.name} reset. The lag is now ${plural(moved.lag, 'message')}.`
        }}
      >
        <p>Select the next message for this consumer group. Earlier messages are marked as processed. Later messages are delivered, even if they were delivered before.</p>
        <label class="check"><input type="radio" name="place" value="earliest" required /> Earliest (oldest stored message)</label>
        <label class="check"><input type="radio" name="place" value="latest" /> Latest (new messages only)</label>
        <label class="check"><input type="radio" name="place" value="time" /> Time <input type="datetime-local" name="time" aria-label="Time" /></label>
        <label class="check"><input type="radio" name="place" value="offset" /> Offset <input type="number" name="offset" min={0} aria-label="Offset" /></label>
      </DialogButton>
      {g.members === 0 && (
        <DialogButton label="Delete group…" title={`Delete consumer group ${g.name}`} verb="Delete group" danger run={async () => { await callApi('DELETE', path); return `Consumer group ${g.name} deleted.` }}>
          <p>The queue no longer stores messages for this group, which has {plural(g.lag, 'unprocessed message')}. If a consumer subscribes again, the group is recreated and starts at the oldest stored message.</p>
        </DialogButton>
      )}
    </div>
  )
}

type Partition = Schema<'Partition'>

/** Lists the nodes that hold a replica of the partition and highlights the replicas that are out of sync. */
function InSync({ p }: { p: Partition }) {
  if (!p.replicas?.length) return <>this node</>
  return <>{p.replicas.map((r, i) => <span key={r.node}>{i > 0 && ', '}{r.in_sync ? r.name : <span class="bad" title={`${count(r.lag)} entries behind the leader`}>{r.name} (out of sync)</span>}</span>)}</>
}

function Partitions({ name, route }: { name: string; route: Route }) {
  const after = route.query.get('after') ?? ''
  const { data, failure } = useList<Partition>(withQuery(pathOf('queues', name, 'partitions'), { limit: 100, after }), 100, 3)
  return (
    <>
      <ErrorMessage failure={failure} />
      <Table
        label="Partitions" rows={data?.items} id={(p) => p.partition} empty="No partitions."
        columns={[
          { head: 'Partition', cell: (p) => <a href={href(['queues', name, 'messages'], { partition: p.partition })}>{p.partition}</a> },
          { head: 'Depth', num: true, cell: (p) => countCell(p.depth) },
          { head: 'In flight', num: true, wide: true, cell: (p) => countCell(p.in_flight) },
          { head: 'Size', num: true, cell: (p) => countCell(p.bytes, bytes) },
          { head: 'Dropped', num: true, wide: true, cell: (p) => countCell(p.dropped) },
          { head: 'Offsets', num: true, wide: true, cell: (p) => `${p.start} to ${p.end}` },
          { head: 'Replicas', num: true, wide: true, cell: (p) => <InSync p={p} /> },
          { head: 'Leader', num: true, cell: (p) => p.leader_name ?? (p.leads ? 'this node' : <span class="bad">none</span>) },
        ]}
      />
      <Pagination after={after} next={data?.next} path={['queues', name, 'partitions']} />
    </>
  )
}
