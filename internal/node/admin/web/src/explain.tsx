// Diagnostics: explanations, recent client errors, and time-limited traces of the broker's decisions.
import { useEffect, useState } from 'preact/hooks'
import { callApi, Failure, pathOf, type Schema, withQuery } from './client'
import { refresh, useData, useList } from './data'
import { count } from './format'
import { useHasRole } from './me'
import { NodeFilter, nodeOf } from './nodes'
import { type Refusal, Refusals } from './refusals'
import { href, type Route, setQuery } from './route'
import { ClientLink, globalClient, globalTopic, TenantFilter } from './tenancy'
import { ActionButton, ErrorMessage, Field, Head, Input, Loading, PartialNote, Section, Table, text, Time, useAction } from './ui'

type Trace = Schema<'Trace'>
type Decision = Schema<'TraceRecord'>

const subject = (t: Trace) => (t.client ? `client ${t.client}` : t.topic ? `topic ${t.topic}` : `address ${t.address}`)

export function Explain({ route }: { route: Route }) {
  const hasRole = useHasRole()
  const { data: refusals, failure } = useList<Refusal>(withQuery('refusals', { limit: 100, node: nodeOf(route) }), 100, 3)
  const { data: traces, failure: traceFailure } = useList<Trace>('traces', 100, 3)
  return (
    <>
      <Head title="Diagnostics"><TenantFilter path={['explain']} keep={Object.fromEntries(route.query)} /><NodeFilter route={route} /></Head>
      <PartialNote missing={refusals?.missing} />
      <Section title="Explain" note="why a client was refused or disconnected, or what happened to a message">
        <Question route={route} />
      </Section>
      <Section title="Traces" note="record broker events for a client, topic or IP address">
        {hasRole('operator') && <StartTrace route={route} key={String(route.query)} />}
        <ErrorMessage failure={traceFailure} />
        {(traces || !traceFailure) && (
          <Table
            label="Traces" rows={traces?.items} id={(t) => t.id}
            columns={[
              { head: 'Target', cell: (t) => <a href={href(['explain', t.id])}>{subject(t)}</a> },
              { head: 'Events', num: true, cell: (t) => count(t.records) },
              { head: 'End time', cell: (t) => (t.ended ? 'ended' : <Time at={t.ends} />) },
            ]}
            empty="No traces. Start a trace, then reproduce the problem to see how the broker handles it."
          />
        )}
      </Section>
      <Section title="Recent errors" note="refused requests, dropped or rejected messages, and session takeovers">
        <ErrorMessage failure={failure} />
        {(refusals || !failure) && <Refusals rows={refusals?.items} />}
      </Section>
    </>
  )
}

/** A form for the explanation of a client or of a past message, and its findings. */
function Question({ route }: { route: Route }) {
  const names = ['about', 'on', 'containing', 'at']
  const [client, filter, payload, at] = names.map((name) => route.query.get(name) ?? '')
  const isAsked = Boolean(client || filter || payload || at)
  const time = at && Date.parse(at.includes('-') ? at.replace(' ', 'T') : `${new Date().toDateString()} ${at}`)
  const isAddress = !filter && /^(\d+\.){3}\d+$|^[\da-f:]*::[\da-f:]*$|^([\da-f]+:){7}[\da-f]+$/i.test(client)
  const invalid = at && !time ? new Failure(`${at} is not a valid time`, 400) : undefined
  // Without a time or a payload, a client and a topic ask whether the next message would arrive.
  const subject = client && !payload && !at ? { topic: globalTopic(filter) } : { filter: globalTopic(filter || '#'), payload, at: time ? new Date(time).toISOString() : undefined }
  const query = { client: isAddress ? client : globalClient(client), ...subject, node: nodeOf(route), utc_offset: -new Date().getTimezoneOffset() }
  const { data, failure = invalid } = useData<Schema<'Findings'>>(isAsked && !invalid ? withQuery('explain', query) : undefined)
  return (
    <>
      <form
        class="filters" aria-label="Explain" key={String(route.query)}
        onSubmit={(e) => {
          e.preventDefault()
          const form = new FormData(e.currentTarget)
          setQuery(Object.fromEntries(names.map((name) => [name, text(form, name) || undefined])))
          refresh()
        }}
      >
        <Field label="Client ID or IP address"><Input name="about" placeholder="sensor-7" defaultValue={client} /></Field>
        <Field label="Topic"><Input name="on" placeholder="plant/7/temperature" defaultValue={filter} /></Field>
        <Field label="Payload contains"><Input name="containing" defaultValue={payload} /></Field>
        <Field label="Published around"><Input name="at" placeholder="14:32 or 2027-01-03 14:32" pattern="(\d{4}-\d\d-\d\d )?\d\d:\d\d(:\d\d)?" defaultValue={at} /></Field>
        <button class="main">Explain</button>
      </form>
      <ErrorMessage failure={failure} />
      {isAsked && !failure && (data ? <ul class="findings" aria-live="polite">{data.findings.map((f, i) => <li key={i} class={f.startsWith(' ') ? 'nested' : undefined}>{f}</li>)}</ul> : <Loading />)}
    </>
  )
}

const kinds: [string, string, string][] = [['client', 'Client ID', 'sensor-7'], ['topic', 'Topic filter', 'plant/7/#'], ['address', 'IP address', '10.0.0.5']]

function StartTrace({ route }: { route: Route }) {
  const [kind, choose] = useState(kinds.find(([name]) => route.query.has(name)) ?? kinds[0])
  const { busy, failure, act } = useAction()
  return (
    <form
      class="filters"
      onSubmit={(e) => {
        e.preventDefault()
        const form = new FormData(e.currentTarget), given = text(form, 'subject')
        const target = kind[0] === 'client' ? globalClient(given) : kind[0] === 'topic' ? globalTopic(given) : given
        void act(async () => {
          const t = await callApi<Trace>('POST', 'traces', { [kind[0]]: target, lasting: text(form, 'lasting'), node: nodeOf(route) })
          location.hash = href(['explain', t.id])
          return ''
        })
      }}
    >
      <Field label="Trace by"><select name="kind" onChange={(e) => choose(kinds[e.currentTarget.selectedIndex])}>{kinds.map((k) => <option key={k[0]} selected={k === kind}>{k[0]}</option>)}</select></Field>
      <Field label={kind[1]}><Input name="subject" required placeholder={kind[2]} defaultValue={route.query.get(kind[0]) ?? ''} /></Field>
      <Field label="Duration"><select name="lasting"><option value="1m">1 minute</option><option value="5m" selected>5 minutes</option><option value="1h">1 hour</option></select></Field>
      <button disabled={busy}>Start trace</button>
      <ErrorMessage failure={failure} />
    </form>
  )
}

const maxEvents = 500 // maximum number of events shown

type Decisions = Schema<'TraceRecords'>

/** Long-polls the events of a trace and returns them newest first. */
function useDecisions(id: string): { list: Decision[]; failure?: Failure } {
  const [state, set] = useState<{ list: Decision[]; failure?: Failure }>({ list: [] })
  useEffect(() => {
    const left = new AbortController()
    let timer = 0
    const follow = async (cursor?: string) => {
      try {
        const got = await callApi<Decisions>('GET', withQuery(pathOf('traces', id, 'records'), { cursor, wait: 10, limit: maxEvents }), undefined, left.signal)
        set(({ list }) => ({ list: [...got.items.reverse(), ...list].slice(0, maxEvents) }))
        if (!got.ended) void follow(got.cursor)
      } catch (e) {
        if (left.signal.aborted) return
        set(({ list }) => ({ list, failure: e as Failure }))
        if ((e as Failure).status !== 404) timer = window.setTimeout(() => void follow(cursor), 2000)
      }
    }
    void follow()
    return () => { left.abort(); clearTimeout(timer) }
  }, [id])
  return state
}

const events: Record<string, string> = {
  connect_refused: 'connect refused',
  connection_refused: 'connection refused',
  subscribe_refused: 'subscribe refused',
  publish: 'publish received',
  publish_refused: 'publish refused',
  matched: 'matched subscriptions',
  denied: 'delivery not authorized',
  queued: 'queued for the client',
  acknowledged: 'acknowledged by the client',
  answered: 'response sent to the publisher',
}

const isError = (d: Decision) => /refused|denied|dropped/.test(d.event) || d.code >= 0x80

export function TraceView({ route }: { route: Route }) {
  const id = route.path[1]
  const hasRole = useHasRole()
  const { data: traces } = useList<Trace>('traces', 100, 3)
  const t = traces?.items.find((t) => String(t.id) === id)
  const { list, failure } = useDecisions(id)
  return (
    <>
      <Head title={t ? `Trace of ${subject(t)}` : 'Trace'} trail={['Diagnostics', href(['explain'])]}>
        {t && <small>{t.ended ? 'ended' : <>until <Time at={t.ends} /></>}{t.lost > 0 && `, ${count(t.lost)} oldest events discarded`}</small>}
        {t && hasRole('operator') && <ActionButton label="Delete trace" danger run={async () => { await callApi('DELETE', pathOf('traces', id)); location.hash = href(['explain']); return 'Trace deleted.' }} />}
      </Head>
      <ErrorMessage failure={failure} />
      {failure?.status !== 404 && (
        <Table
          log label="Trace events, newest first" rows={list} id={(d) => `${d.node} ${d.seq}`}
          columns={[
            { head: 'Time', cell: (d) => <Time at={d.time} exact /> },
            ...(list[0]?.node ? [{ head: 'Node', wide: true, cell: (d: Decision) => d.node }] : []),
            { head: 'Event', cell: (d) => <span class={isError(d) ? 'bad' : undefined}>{events[d.event] ?? d.event}</span> },
            { head: 'Client ID', cell: (d) => (d.client ? <ClientLink id={d.client} /> : '–') },
            { head: 'Topic', cell: (d) => d.topic && <span class="mono">{d.topic}</span> },
            { head: 'Details', cell: (d) => (d.detail || d.code ? <>{d.detail ?? d.reason} {d.code > 0 && <small>0x{d.code.toString(16)}{d.detail && ' ' + d.reason}</small>}</> : null) },
          ]}
          empty="No events yet. Events appear here in real time when a matching client connects, publishes or subscribes."
        />
      )}
    </>
  )
}
