// The list of durable queues.
import { callApi, type Failure, pathOf, type Schema, withQuery } from './client'
import { useList } from './data'
import { DialogButton, unconfirmed } from './dialog'
import { brief, bytes, count, rate } from './format'
import { useHasRole } from './me'
import { href, type Route, selectedTenant } from './route'
import { TenantFilter } from './tenancy'
import { Age, ErrorMessage, Field, Head, Input, Table, text } from './ui'

export type Queue = Schema<'Queue'>

export const countCell = (n: number, show = count) => (n ? show(n) : <span class="zero">0</span>)

const rateCell = (n?: number) => (n === undefined ? <span class="zero">–</span> : countCell(n, rate))

/** Returns the prefix of the names of the selected tenant's queues, or ''. */
const queuePrefix = () => selectedTenant() && selectedTenant() + ':'

export function Queues({ route }: { route: Route }) {
  const hasRole = useHasRole()
  const after = route.query.get('after') ?? ''
  const prefix = queuePrefix()
  // Queues are sorted by name, so those of a tenant directly follow its prefix.
  const { data, failure } = useList<Queue>(withQuery('queues', { limit: 100, after: after || prefix }), 100, 3)
  return (
    <>
      <Head title="Queues"><TenantFilter path={['queues']} />{hasRole('admin') && <CreateQueue />}</Head>
      <ErrorMessage failure={failure} />
      {(data || !failure) && (
        <div>
          <Table
            label="Queues" rows={data?.items.filter((q) => q.name.startsWith(prefix))} id={(q) => q.name}
            columns={[
              { head: 'Queue', cell: (q) => <a href={href(['queues', q.name])}>{q.name.slice(prefix.length)}</a> },
              { head: 'Depth', num: true, cell: (q) => countCell(q.depth) },
              { head: 'Consumers', num: true, cell: (q) => (q.consumers || !q.depth || q.name.endsWith('.dlq') ? countCell(q.consumers) : <span class="warn">none</span>) },
              { head: 'In', num: true, wide: true, cell: (q) => rateCell(q.rates?.in) },
              { head: 'Out', num: true, wide: true, cell: (q) => rateCell(q.rates?.out) },
              { head: 'Oldest message', num: true, wide: true, cell: (q) => <Age of={q.oldest} /> },
              { head: 'In flight', num: true, wide: true, cell: (q) => countCell(q.in_flight) },
              { head: 'Dead letters', num: true, cell: (q) => (q.dead_letters ? <a class="bad" href={href(['queues', q.name, 'letters'])}>{count(q.dead_letters)}</a> : countCell(0)) },
              { head: 'Dropped', num: true, wide: true, cell: (q) => countCell(q.dropped, brief) },
              { head: 'Size', num: true, wide: true, cell: (q) => countCell(q.bytes, bytes) },
              { head: 'Delivery', wide: true, cell: (q) => (q.paused ? <span class="warn">paused</span> : 'active') },
            ]}
            empty={prefix ? 'This tenant has no queues.' : <>No queues. To create one, publish to <code>$queue/NAME</code> from any MQTT client: <code>millrace pub -q 1 '$queue/orders' hello</code></>}
          />
          <Pagination after={after} next={data?.next?.startsWith(prefix) ? data.next : undefined} path={['queues']} />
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

/** A search form for the list at path. */
export function NameSearch({ search, path }: { search: string; path: string[] }) {
  return (
    <form
      class="filters" role="search" key={search}
      onSubmit={(e) => {
        e.preventDefault()
        location.hash = href(path, { search: text(new FormData(e.currentTarget), 'search') })
      }}
    >
      <Field label="Name contains"><Input name="search" defaultValue={search} /></Field>
      <button>Search</button>
    </form>
  )
}

function CreateQueue() {
  return (
    <DialogButton
      label="New queue" title="New queue" verb="Create"
      run={async (form, { confirm }) => {
        const name = queuePrefix() + text(form, 'name')
        const tenant = /^(.+):/.exec(name)?.[1]
        if (tenant && !confirm) await callApi('GET', pathOf('tenants', tenant)).catch((f: Failure) => Promise.reject(f.status === 404 ? unconfirmed(`the name ${name} also creates the tenant ${tenant}`) : f))
        await callApi('POST', 'queues', { name, settings: { partitions: Number(text(form, 'partitions')), retention: text(form, 'retention') } })
        location.hash = href(['queues', name])
        return `Queue ${name} created.`
      }}
    >
      <Field label="Name" hint={`Letters, digits, dots, hyphens and underscores. ${selectedTenant() ? `The queue will belong to ${selectedTenant()}.` : 'In a tenant: TENANT:NAME.'}`}><Input name="name" required maxLength={128} pattern="[A-Za-z0-9._:\-]+" /></Field>
      <Field label="Partitions" hint="Messages are ordered within a partition. The number of partitions cannot be changed later."><input name="partitions" type="number" min={1} max={10000} value={1} required /></Field>
      <Field label="Retention"><select name="retention"><option value="work">Work queue (until processed)</option><option value="log">Log (by age and size)</option></select></Field>
    </DialogButton>
  )
}
