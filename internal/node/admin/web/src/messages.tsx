// Queue messages: browse without consuming, publish, and redrive dead letters.
import { useState } from 'preact/hooks'
import { callApi, pathOf, type Schema } from './client'
import { useData, useList } from './data'
import { DialogButton } from './dialog'
import { count, plural } from './format'
import { useHasRole } from './me'
import { type Queue } from './queues'
import { href, type Route, setQuery } from './route'
import { ErrorMessage, Field, Input, Table, text, Time } from './ui'

export type Properties = Schema<'Properties'>
export type Message = Schema<'Message'>

/** Shows a payload as text, or as hex if it is binary. Long payloads are truncated. */
export function Payload({ m }: { m: { payload?: string; payload_base64?: string } }) {
  const most = 4000
  if (m.payload_base64 !== undefined) {
    const b = atob(m.payload_base64)
    const hex = [...b.slice(0, 64)].map((c) => c.charCodeAt(0).toString(16).padStart(2, '0')).join(' ')
    return <pre>{hex}{b.length > 64 && ' …'} <small>{count(b.length)} bytes (binary)</small></pre>
  }
  const p = m.payload ?? ''
  if (p === '') return <small>empty</small>
  return <pre>{p.slice(0, most)}{p.length > most && <small> … {count(p.length)} characters</small>}</pre>
}

export function UserProperties({ list = [] }: { list?: { key: string; value: string }[] }) {
  return <>{list.map((u, i) => <div class="mono" key={i}><small>{u.key}</small> {u.value}</div>)}</>
}

export function Messages({ name, partitions, route }: { name: string; partitions: number; route: Route }) {
  const partition = route.query.get('partition') ?? '0'
  const offset = route.query.get('offset') ?? '0'
  const { data, failure } = useList<Message>(`${pathOf('queues', name, 'messages')}?limit=25&partition=${partition}&offset=${offset}`, 25, 5)
  const here = ['queues', name, 'messages']
  return (
    <div class="messages">
      <form class="filters" onSubmit={(e) => e.preventDefault()}>
        {partitions > 1 && (
          <Field label={`Partition (0 to ${partitions - 1})`}>
            <input type="number" min={0} max={partitions - 1} value={partition} onChange={(e) => setQuery({ partition: e.currentTarget.value, offset: undefined })} />
          </Field>
        )}
        <Field label="Start offset"><input type="number" min={0} value={offset} onChange={(e) => setQuery({ offset: e.currentTarget.value })} /></Field>
      </form>
      <ErrorMessage failure={failure} />
      <Table
        label="Messages" rows={data?.items} id={(m) => m.offset}
        columns={[
          { head: 'Offset', num: true, cell: (m) => m.offset },
          { head: 'Stored at', cell: (m) => <Time at={m.time} /> },
          { head: hasCaptured(data?.items) ? 'Topic' : 'Subtopic', wide: true, cell: (m) => <span class="mono">{m.levels || '–'}</span> },
          { head: 'Payload', cell: (m) => <Payload m={m} /> },
          { head: 'Properties', wide: true, cell: (m) => <UserProperties list={m.properties?.user} /> },
          { head: 'State', wide: true, cell: (m) => (m.settled ? <span class="zero">processed</span> : m.not_before && new Date(m.not_before) > new Date() ? <>delayed until <Time at={m.not_before} /></> : 'pending') },
        ]}
        empty="No messages found."
      />
      <p class="more">
        {offset !== '0' && <a href={href(here, { partition })}>First page</a>}
        {data?.next && <a href={href(here, { partition, offset: data.next })}>Next page</a>}
      </p>
    </div>
  )
}

const hasCaptured = (list?: Message[]) => list?.some((m) => m.captured)

const property = (m: Message, key: string) => m.properties?.user?.find((u) => u.key === key)?.value ?? ''

const reasons: Record<string, string> = {
  max_deliveries: 'delivery limit reached (max_deliveries)',
  rejected: 'rejected by a consumer',
}

const causes: Record<string, string> = { disconnected: 'lost its connection', lease_expired: 'did not respond in time' }

/** Says why a message was dead-lettered, and which consumer had it last. */
export function FailureCell({ m }: { m: Message }) {
  const reason = property(m, 'dlq-reason'), consumer = property(m, 'dlq-consumer'), cause = property(m, 'dlq-cause')
  return <>{reasons[reason] ?? reason}{consumer && <><br /><small><b>{consumer}</b> {causes[cause] ?? (cause && `returned ${cause}`)}</small></>}</>
}

/** Lists the dead letters of a queue with the reason for each. */
export function DeadLetters({ name, total, route }: { name: string; total: number; route: Route }) {
  const hasRole = useHasRole()
  const dead = name + '.dlq'
  const partition = route.query.get('partition') ?? '0'
  const offset = route.query.get('offset') ?? '0'
  const { data: q } = useData<Queue>(total ? pathOf('queues', dead) : undefined)
  const { data, failure } = useList<Message>(total ? `${pathOf('queues', dead, 'messages')}?limit=50&partition=${partition}&offset=${offset}` : undefined, 50, 5)
  const [chosen, choose] = useState<ReadonlyMap<string, Message>>(new Map()) // on all pages
  const place = (m: Message) => `${m.partition}:${m.offset}`
  const toggle = (m: Message) => choose((old) => { const next = new Map(old); return next.delete(place(m)) ? next : next.set(place(m), m) })
  if (total === 0) return <div class="empty">No dead letters. A message is dead-lettered when a consumer rejects it or when it reaches the <code>max_deliveries</code> limit.</div>
  const letters = (data?.items ?? []).filter((m) => !m.settled)
  const selected = [...chosen.values()]
  return (
    <div class="letters">
      {hasRole('operator') && (
        <div class="actions bar">
          <DialogButton label={selected.length ? `Redrive ${selected.length} selected…` : 'Redrive all…'} title={`Redrive ${selected.length ? plural(selected.length, 'dead letter') : 'all dead letters'} to ${name}`} verb="Redrive" main run={(_, { report }) => redrive(dead, selected, total, report).finally(() => choose(new Map()))}>
            <p>Each message is redelivered to the consumer group that failed to process it. If processing fails again, the message is dead-lettered again.</p>
          </DialogButton>
          <DialogButton
            label="Discard selected…" title={`Discard ${plural(selected.length, 'dead letter')}`} verb="Discard" danger disabled={selected.length === 0}
            run={async () => {
              const r = await callApi<{ dropped: number }>('POST', pathOf('queues', dead, 'discard'), { letters: selected.map(({ partition, offset }) => ({ partition, offset })) })
              choose(new Map())
              return `${plural(r.dropped, 'dead letter')} discarded.`
            }}
          >
            <p>Deletes the selected messages from {dead}. This cannot be undone.</p>
          </DialogButton>
          {chosen.size > 0 && <button type="button" onClick={() => choose(new Map())}>Clear selection</button>}
          <a href={href(['queues', dead])}>{dead}</a>
        </div>
      )}
      <ErrorMessage failure={failure} />
      <Table
        log label="Dead letters" rows={data && letters} id={place}
        columns={[
          ...(hasRole('operator') ? [{ head: 'Select', cell: (m: Message) => <input type="checkbox" aria-label={`Select offset ${m.offset}`} checked={chosen.has(place(m))} onChange={() => toggle(m)} /> }] : []),
          { head: 'Time', cell: (m) => <Time at={m.time} /> },
          { head: 'Topic', cell: (m) => <span class="mono name">{m.captured ? m.levels : `$queue/${name}${m.levels && '/' + m.levels}`}</span> },
          { head: 'Reason', cell: (m) => <FailureCell m={m} /> },
          { head: 'Group', wide: true, cell: (m) => property(m, 'dlq-group') },
          { head: 'Position', wide: true, cell: (m) => <span class="mono">{place(m)}</span> },
          { head: 'Payload', cell: (m) => <Payload m={m} /> },
        ]}
        empty="No dead letters on this page."
      />
      <p class="more">
        {offset !== '0' && <a href={href(['queues', name, 'letters'], { partition })}>First page</a>}
        {data?.next && <a href={href(['queues', name, 'letters'], { partition, offset: data.next })}>Next page</a>}
        {(q?.partitions ?? 1) > 1 && Array.from({ length: q!.partitions }, (_, i) => <a key={i} href={href(['queues', name, 'letters'], { partition: i })} aria-current={String(i) === partition || undefined}>Partition {i}</a>)}
      </p>
    </div>
  )
}

type Redriven = Schema<'Redriven'>

/** Redrives the chosen dead letters, or else total of them. It stops early if report returns false. */
async function redrive(dead: string, chosen: Message[], total: number, report: (progress: string) => boolean): Promise<string> {
  const path = pathOf('queues', dead, 'redrive')
  const letters = chosen.map(({ partition, offset }) => ({ partition, offset }))
  const goal = letters.length || total
  let moved = 0
  let stuck = 0
  let expired = 0
  for (let done = 0; ;) {
    const r = await callApi<Redriven>('POST', path, letters.length ? { letters: letters.slice(done) } : { limit: Math.min(goal - done, 1000) })
    const step = r.moved + r.dropped + (letters.length ? r.stuck + r.expired : 0)
    moved += r.moved
    stuck = r.stuck + (letters.length ? stuck : 0)
    expired = r.expired + (letters.length ? expired : 0)
    done += step
    if (done >= goal || (step === 0 && !r.waiting) || !report(`${count(done)} of ${count(goal)} redriven.` + (r.waiting ? ' Waiting for room in the queue.' : ''))) {
      return `${plural(moved, 'message')} redriven.` + (stuck ? ` ${count(stuck)} skipped because their consumer group no longer exists or has another filter.` : '') +
        (expired ? ` ${count(expired)} skipped because they have expired.` : '')
    }
  }
}

export function PublishMessage({ name }: { name: string }) {
  return (
    <DialogButton
      label="Publish…" title={`Publish to ${name}`} verb="Publish"
      run={async (form) => {
        const at = await callApi<{ partition: number; offset: number }>('POST', pathOf('queues', name, 'messages'), {
          payload: String(form.get('payload') ?? ''), levels: text(form, 'levels'), partition_key: text(form, 'key'), delay: text(form, 'delay'),
        })
        return `Stored in partition ${at.partition} at offset ${at.offset}.`
      }}
    >
      <Field label="Payload"><textarea name="payload" spellcheck={false} /></Field>
      <Field label="Subtopic" hint={`Optional. Topic levels after $queue/${name}/, such as eu/paris.`}><Input name="levels" /></Field>
      <Field label="Partition key" hint="Messages with the same key stay in order."><Input name="key" /></Field>
      <Field label="Delay" hint="Optional. Delivery delay, such as 5s or 2h."><Input name="delay" /></Field>
    </DialogButton>
  )
}
