// The list of tenants, and the page of one tenant: usage, charts, quotas, suspension and deletion.
import { useRef } from 'preact/hooks'
import { Chart } from './chart'
import { callApi, pathOf, type Schema, withQuery } from './client'
import { type Data, useData, useList } from './data'
import { DialogButton } from './dialog'
import { brief, bytes, count, rate, sentence } from './format'
import { useHasRole } from './me'
import { countCell, NameSearch, Pagination } from './queues'
import { QuotaButton } from './quota-form'
import { href, type Route } from './route'
import { ActionButton, ErrorMessage, Field, Figure, Figures, Head, Input, PartialNote, Section, Table, text, Time } from './ui'

type Counter = 'messages_in' | 'messages_out' | 'bytes_in' | 'bytes_out'

type Tenant = Schema<'Tenant'>
type Limit = Schema<'TenantLimit'>
type Detail = Schema<'TenantDetail'>

interface Sample<T> {
  at: number // Unix time in seconds
  value: T
}

const step = 5 // seconds between polls, and between the points of a chart
const minPoints = 24, maxPoints = 720

/** Keeps the most recent responses, oldest first. The API has counters for tenants, but no time series. */
function useSamples<T>({ data, loaded = 0 }: Data<T>, most: number): Sample<T>[] {
  const samples = useRef<Sample<T>[]>([]).current
  const at = loaded / 1000
  if (data && at - (samples.at(-1)?.at ?? 0) > step / 2) samples.push({ at, value: data })
  if (samples.length > most) samples.shift()
  return samples
}

/** Returns the growth of a counter per second between two samples, or null if either lacks the tenant. */
function rateOf(counter: Counter, from?: Sample<Tenant | undefined>, to?: Sample<Tenant | undefined>): number | null {
  return from?.value && to?.value ? Math.max(0, to.value[counter] - from.value[counter]) / (to.at - from.at) : null
}

const none = <span class="zero">–</span>
const storedBytes = ({ storage: s }: Tenant) => s.queued_bytes + s.retained_bytes + s.queue_bytes

export function Tenants({ route }: { route: Route }) {
  const after = route.query.get('after') ?? ''
  const search = route.query.get('search') ?? ''
  const list = useList<Tenant>(withQuery('tenants', { limit: 100, after, search }), 100, step)
  const { data, failure } = list
  const samples = useSamples(list, 2)
  const rateCell = (counter: Counter) => ({ name }: Tenant) => {
    const n = rateOf(counter, ...samples.map(({ at, value }) => ({ at, value: value.items.find((t) => t.name === name) })))
    return n === null ? none : countCell(n, rate)
  }
  return (
    <>
      <NameSearch search={search} path={['tenants']} />
      <ErrorMessage failure={failure} />
      <PartialNote missing={data?.missing} />
      {(data || !failure) && (
        <div>
          <Table
            label="Tenants" rows={data?.items} id={(t) => t.name}
            columns={[
              { head: 'Tenant', cell: (t) => <><a href={href(['tenants', t.name])}>{t.name}</a> {t.state !== 'active' && <small class="mark warn">{t.state}</small>}</> },
              { head: 'Clients', num: true, cell: (t) => countCell(t.clients) },
              { head: 'Users', num: true, wide: true, cell: (t) => countCell(t.users) },
              { head: 'Queues', num: true, wide: true, cell: (t) => countCell(t.queues) },
              { head: 'Rate in', num: true, cell: rateCell('messages_in') },
              { head: 'Rate out', num: true, wide: true, cell: rateCell('messages_out') },
              { head: 'Messages in', num: true, wide: true, cell: (t) => countCell(t.messages_in) },
              { head: 'Messages out', num: true, wide: true, cell: (t) => countCell(t.messages_out) },
              { head: 'Storage', num: true, cell: (t) => countCell(storedBytes(t), bytes) },
            ]}
            empty={search ? 'No tenant matches.' : <>No tenants. To give a customer its own topics and client IDs, assign its users to a tenant: <code>millrace user add anna --tenant acme</code></>}
          />
          <Pagination after={after} next={data?.next} path={['tenants']} keep={{ search }} />
        </div>
      )}
    </>
  )
}

// The steps of a deletion, in the order of deletionSteps in tenants_delete.go.
const steps = ['sessions', 'retained messages', 'queues', 'connector backlogs', 'history', 'users and keys', 'diagnostics']

export function TenantView({ route }: { route: Route }) {
  const tenant = route.path[1]
  const deleting = useRef(false)
  const detail = useData<Detail>(pathOf('tenants', tenant), deleting.current ? 1 : step)
  const { data: t, failure } = detail
  const samples = useSamples(detail, maxPoints)
  if (t) deleting.current = t.state === 'deleting'
  const link = (...path: string[]) => href(path, { tenant })
  return (
    <>
      <Head title={tenant} trail={['Tenants', href(['tenants'])]}>
        {t && <a href={href(['clients'], { tenant, view: 'busiest' })}>Busiest clients</a>}
        {t && !t.deletion && <Actions t={t} deleting={deleting} />}
      </Head>
      {deleting.current && failure?.status === 404 ? <p role="status">Tenant {tenant} was deleted.</p> : <ErrorMessage failure={failure} />}
      <PartialNote missing={t?.missing} />
      {t && (
        <>
          {t.state !== 'active' && <State t={t} />}
          <Figures>
            <Figure name="Clients" note={`sessions: ${brief(t.storage.sessions)}`}><a href={link('clients')}>{brief(t.clients)}</a></Figure>
            <Figure name="Messages in" note={`${bytes(t.bytes_in)} in total`}>{count(t.messages_in)}</Figure>
            <Figure name="Messages out" note={`${bytes(t.bytes_out)} in total`}>{count(t.messages_out)}</Figure>
            <Figure name="Retained" note={bytes(t.storage.retained_bytes)}><a href={link('topics', 'retained')}>{brief(t.storage.retained_messages)}</a></Figure>
            <Figure name="Queues" note={bytes(t.storage.queue_bytes)}><a href={link('queues')}>{brief(t.queues)}</a></Figure>
            <Figure name="Users" note={`API keys: ${t.keys}`}><a href={link('access', 'users')}>{brief(t.users)}</a></Figure>
          </Figures>
          <UsageCharts samples={samples} />
          <div class="columns">
            <Section title="Quotas"><Limits t={t} rates={(counter) => rateOf(counter, samples.at(-2), samples.at(-1))} /></Section>
            <Section title="Stored data"><Inventory t={t} /></Section>
          </div>
        </>
      )}
    </>
  )
}

/** Describes a suspension, or the progress of a deletion. */
function State({ t }: { t: Detail }) {
  const d = t.deletion
  const at = d ? steps.indexOf(d.step) : 0
  return (
    <div class="notice" role="status">
      <p><b>{d ? 'Deleting' : 'Suspended'}</b> since <Time at={t.since} />{t.by && ` by ${t.by}`}. Its clients and API keys are refused. {t.reason && `Reason: ${t.reason}`}</p>
      {d && <p><progress aria-label="Deletion" value={at} max={steps.length} /> Step {at + 1} of {steps.length}: {d.step}</p>}
      {d?.error && <p class="bad">{sentence(d.error)} Retrying automatically.</p>}
    </div>
  )
}

function UsageCharts({ samples }: { samples: Sample<Tenant>[] }) {
  const end = samples.at(-1)!.at
  const points = Math.min(maxPoints, Math.max(minPoints, Math.round((end - samples[0].at) / step)))
  const span = { start: end - points * step, step }
  // Polls are not evenly spaced, so each point uses the first sample that is not older than it.
  const indexes = Array.from({ length: points + 1 }, (_, i) => end - (points - i) * step).map((at) => (at < samples[0].at - step ? -1 : samples.findIndex((s) => s.at >= at)))
  const rates = (name: string, counter: Counter) => ({ name, values: indexes.map((i) => rateOf(counter, samples[i - 1], samples[i])) })
  const levels = (name: string, of: (t: Tenant) => number) => ({ name, values: indexes.map((i) => (i < 0 ? null : of(samples[i].value))) })
  return (
    <Section title="Activity" note="measured while this page is open">
      <div class="charts">
        <Chart title="Messages per second" span={span} show={brief} lines={[rates('out', 'messages_out'), rates('in', 'messages_in')]} />
        <Chart title="Payload per second" span={span} show={bytes} lines={[rates('out', 'bytes_out'), rates('in', 'bytes_in')]} />
        <Chart title="Clients" span={span} show={brief} lines={[levels('connected', (t) => t.clients), levels('sessions', (t) => t.storage.sessions)]} />
        <Chart title="Storage" span={span} show={bytes} lines={[levels('messages', storedBytes)]} />
      </div>
    </Section>
  )
}

function Limits({ t, rates }: { t: Detail; rates: (counter: Counter) => number | null }) {
  const totals: Record<string, number | null> = { max_connections: t.clients, message_rate: rates('messages_in'), byte_rate: rates('bytes_in') }
  const total = (l: Limit) => { const n = totals[l.setting]; return n == null ? none : <>{amount(l, n)} <small>in total</small></> }
  const amount = (l: Limit, n: number) => (l.setting.includes('byte') ? bytes : count)(n) + (l.setting.endsWith('rate') ? '/s' : '')
  const used = (l: Limit) => l.used === undefined ? total(l) : <>{amount(l, l.used)} <progress class={l.used >= 0.9 * l.limit ? 'bad' : undefined} aria-label={l.setting} value={l.used} max={l.limit} /></>
  return (
    <Table
      label="Quotas" rows={t.limits} id={(l) => l.setting} empty="No quota limits this tenant as a whole."
      columns={[
        { head: 'Setting', cell: (l) => <><code>{l.setting}</code> <small>{l.quota}</small></> },
        { head: 'Used', num: true, cell: used },
        { head: 'Limit', num: true, cell: (l) => <>{amount(l, l.limit)}{l.used === undefined && <small> per {l.setting === 'max_queue_bytes' ? 'queue' : l.setting === 'max_connections' ? 'session node' : 'node'}</small>}</> },
      ]}
    />
  )
}

/** Lists what a tenant stores, which is also what a deletion removes. */
function Inventory({ t }: { t: Detail }) {
  const s = t.storage
  const rows: [string, number, number?][] = [
    ['Users', t.users],
    ['API keys', t.keys],
    ['Sessions', s.sessions],
    ['Subscriptions', s.subscriptions],
    ['Messages in sessions', s.queued_messages, s.queued_bytes],
    ['Retained messages', s.retained_messages, s.retained_bytes],
    ['Queues', t.queues],
    ['Messages in queues', s.queue_messages, s.queue_bytes],
  ]
  return <dl class="pairs one">{rows.map(([name, n, size]) => <div key={name}><dt>{name}</dt><dd>{count(n)}{!!size && <small> ({bytes(size)})</small>}</dd></div>)}</dl>
}

function Actions({ t, deleting }: { t: Detail; deleting: { current: boolean } }) {
  const hasRole = useHasRole()
  const { name } = t
  const path = pathOf('tenants', name)
  const suspend = async (form: FormData) => {
    await callApi('POST', path + '/suspend', { reason: text(form, 'reason') })
    return `Tenant ${name} suspended.`
  }
  const resume = async () => {
    await callApi('POST', path + '/resume')
    return `Tenant ${name} resumed.`
  }
  const remove = async (form: FormData) => {
    const { state } = await callApi<Tenant>('DELETE', `${path}?wait=1s&keep_suspended=${form.has('keep_suspended')}`)
    deleting.current = true // the deletion may end before the next poll
    if (state === 'deleted') location.hash = href(['tenants'])
    return state === 'deleting' ? `Deleting tenant ${name}. You can leave this page.` : `Tenant ${name} deleted.`
  }
  return (
    <>
      {hasRole('admin') && <QuotaButton tenant={name} inEffect={t.limits.map((l) => l.quota)} />}
      {hasRole('operator') && (t.state === 'suspended'
        ? <ActionButton label="Resume" run={resume} />
        : (
          <DialogButton label="Suspend…" title={`Suspend tenant ${name}`} verb="Suspend tenant" danger run={suspend}>
            <p>Disconnects the tenant's clients, and refuses its clients and API keys until you resume it. Its data is kept.</p>
            <Field label="Reason"><Input name="reason" maxLength={200} /></Field>
          </DialogButton>
        ))}
      {hasRole('admin') && (
        <DialogButton label="Delete…" title={`Delete tenant ${name}`} verb="Delete tenant" typed={name} danger run={remove}>
          <p>Permanently deletes the tenant's message history, wills, connector backlogs, diagnostics, traffic counters and the following:</p>
          <Inventory t={t} />
          <small>The data stays in backups, and in the logs on disk until they are compacted.</small>
          <label class="check"><input type="checkbox" name="keep_suspended" defaultChecked /> Keep suspended, so that no token or certificate can create it again</label>
        </DialogButton>
      )}
    </>
  )
}
