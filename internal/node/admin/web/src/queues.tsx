// The list of durable queues.
import { callApi, withQuery } from './client'
import { useList } from './data'
import { brief, bytes, count } from './format'
import { useHasRole } from './me'
import { href, type Route } from './route'
import { Age, DialogButton, ErrorMessage, Field, Head, Table, text } from './ui'

export interface Queue {
  name: string
  partitions: number
  groups: number
  messages: number
  depth: number
  bytes: number
  in_flight: number
  dead_letters: number
  dropped: number
  paused: boolean
  oldest?: string
  settings?: Record<string, string | number | boolean | string[]>
}

export const countCell = (n: number, show = count) => (n ? show(n) : <span class="zero">0</span>)

export function Queues({ route }: { route: Route }) {
  const hasRole = useHasRole()
  const after = route.query.get('after') ?? ''
  const { data, failure } = useList<Queue>(withQuery('queues', { limit: 100, after }), 100, 3)
  return (
    <>
      <Head title="Queues">{hasRole('admin') && <CreateQueue />}</Head>
      <ErrorMessage failure={failure} />
      {(data || !failure) && (
        <div>
          <Table
            label="Queues" rows={data?.items} id={(q) => q.name}
            columns={[
              { head: 'Queue', cell: (q) => <a href={href(['queues', q.name])}>{q.name}</a> },
              { head: 'Depth', num: true, cell: (q) => countCell(q.depth) },
              { head: 'Oldest message', num: true, wide: true, cell: (q) => <Age of={q.oldest} /> },
              { head: 'In flight', num: true, wide: true, cell: (q) => countCell(q.in_flight) },
              { head: 'Dead letters', num: true, cell: (q) => (q.dead_letters ? <a class="bad" href={href(['queues', q.name, 'letters'])}>{count(q.dead_letters)}</a> : countCell(0)) },
              { head: 'Dropped', num: true, wide: true, cell: (q) => countCell(q.dropped, brief) },
              { head: 'Consumer groups', num: true, wide: true, cell: (q) => countCell(q.groups) },
              { head: 'Partitions', num: true, wide: true, cell: (q) => q.partitions },
              { head: 'Size', num: true, cell: (q) => countCell(q.bytes, bytes) },
              { head: 'Delivery', wide: true, cell: (q) => (q.paused ? <span class="warn">paused</span> : 'active') },
            ]}
            empty={<>No queues. To create one, publish to <code>$queue/NAME</code> from any MQTT client: <code>millrace pub -q 1 '$queue/orders' hello</code></>}
          />
          <Pagination after={after} next={data?.next} path={['queues']} />
        </div>
      )}
    </>
  )
}

/** Links to the first and next pages of a list. */
export function Pagination({ after, next, path, keep = {} }: { after: string; next?: string; path: string[]; keep?: Record<string, string> }) {
  if (!after && !next) return null
  return <p class="more">{after && <a href={href(path, keep)}>First page</a>}{next && <a href={href(path, { ...keep, after: next })}>Next page</a>}</p>
}

function CreateQueue() {
  return (
    <DialogButton
      label="New queue" title="New queue" verb="Create"
      run={async (form) => {
        const name = text(form, 'name')
        await callApi('POST', 'queues', { name, settings: { partitions: Number(text(form, 'partitions')), retention: text(form, 'retention') } })
        location.hash = href(['queues', name])
        return `Queue ${name} created.`
      }}
    >
      <Field label="Name" hint="Letters, digits, dots, hyphens and underscores. In a tenant: TENANT:NAME."><input name="name" required maxLength={128} pattern="[A-Za-z0-9._:\-]+" autocomplete="off" spellcheck={false} /></Field>
      <Field label="Partitions" hint="Messages are ordered within a partition. The number of partitions cannot be changed later."><input name="partitions" type="number" min={1} max={10000} value={1} required /></Field>
      <Field label="Retention"><select name="retention"><option value="work">Work queue (until processed)</option><option value="log">Log (by age and size)</option></select></Field>
    </DialogButton>
  )
}
