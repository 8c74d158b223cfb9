// Client details: presence, traffic, session, subscriptions, queued messages and recent errors.
import { AlarmsOf } from './alarms'
import { AddBan, BansOf } from './bans'
import { callApi, clientPath, type Schema, withQuery } from './client'
import { type Client, hasSession } from './clients'
import { Connections, Traffic } from './client-activity'
import { useData, useList } from './data'
import { DialogButton } from './dialog'
import { brief, bytes, duration, fullTime, plural } from './format'
import { useHasRole } from './me'
import { Payload } from './messages'
import { Pagination } from './queues'
import { type Refusal, Refusals } from './refusals'
import { href, type Route } from './route'
import { ClientLink, localName, splitName } from './tenancy'
import { ActionButton, Age, ErrorMessage, Figure, Figures, Head, PartialNote, Section, Table, Time } from './ui'

type Detail = Schema<'ClientDetail'>

const neverExpires = 4294967295

/** Lists the unacknowledged messages of a session. */
function QueuedMessages({ c, route }: { c: Detail; route: Route }) {
  const hasRole = useHasRole()
  const after = route.query.get('after') ?? ''
  const { data, failure } = useList<Schema<'SessionMessage'>>(withQuery(clientPath('sessions', c.id, 'messages'), { limit: 20, after }), 20, 3)
  const purge = async () => `${plural((await callApi<Schema<'Purged'>>('POST', clientPath('sessions', c.id, 'purge'))).dropped, 'message')} purged.`
  const cancel = (m: Schema<'SessionMessage'>) => m.state === 'waiting' && hasRole('operator') && (
    <DialogButton label="Delete…" title="Delete a queued message" verb="Delete message" danger run={async () => { await callApi('DELETE', clientPath('sessions', c.id, 'messages', m.id)); return 'Message deleted.' }}>
      <p>The client does not receive this message on <span class="mono">{m.topic}</span>:</p>
      <Payload m={m} />
    </DialogButton>
  )
  return (
    <Section title="Queued and in-flight messages">
      {hasRole('operator') && c.waiting > 0 && (
        <div class="actions">
          <DialogButton label="Purge…" title={`Purge the session of ${c.id}`} verb="Purge session" typed={splitName(c.id)[1]} danger run={purge}>
            <p>Deletes {plural(c.waiting, 'queued message')} ({bytes(c.waiting_bytes)}). The client keeps its subscriptions. This cannot be undone.</p>
          </DialogButton>
        </div>
      )}
      <ErrorMessage failure={failure} />
      {(data || !failure) && (
        <Table
          log label="Messages" rows={data?.items} id={(m) => m.id} empty="No messages on this page."
          columns={[
            { head: 'Published', cell: (m) => <Time at={m.published} /> },
            { head: 'Topic', cell: (m) => <span class="mono">{localName(m.topic, splitName(c.id)[0])}</span> },
            { head: 'State', cell: (m) => (m.state === 'in_flight' ? 'in flight' : 'queued') },
            { head: 'QoS', num: true, wide: true, cell: (m) => m.qos },
            { head: 'Payload', cell: (m) => <Payload m={m} /> },
            { head: 'Actions', cell: cancel },
          ]}
        />
      )}
      <Pagination after={after} next={data?.next} path={route.path} />
    </Section>
  )
}

export function ClientView({ route }: { route: Route }) {
  const id = route.path[1]
  const [tenant, local] = splitName(id)
  const hasRole = useHasRole()
  const path = clientPath('clients', id)
  const { data: c, failure } = useData<Detail>(path, 2)
  const gone = failure?.status === 404
  const inTenant = failure?.code === 'in_tenant'
  const session = c && hasSession(c)
  const drops = c?.refusals?.filter((r) => r.what === 'messages dropped') ?? []
  const { data: refusals } = useList<Refusal>(gone ? 'refusals?limit=20&client=' + encodeURIComponent(id) : undefined, 20, 5)
  return (
    <>
      <Head title={local} trail={['Clients', href(['clients'])]}>
        {tenant && <a href={href(['tenants', tenant])}>Tenant {tenant}</a>}
        {hasRole('operator') && <a href={href(['explain'], { client: id })}>Trace client</a>}
        {c?.connected && hasRole('operator') && <ActionButton label="Disconnect" danger run={async () => { await callApi('DELETE', path); return `Client ${id} was disconnected. A persistent session is not deleted.` }} />}
        {hasRole('operator') && !inTenant && <AddBan client={id} />}
        {session && hasRole('operator') && (
          <DialogButton label="Delete session…" title={`Delete session of ${id}`} verb="Delete session" typed={local} danger run={async () => { await callApi('DELETE', clientPath('sessions', id)); location.hash = href(['clients']); return `Session of ${id} deleted.` }}>
            <p>Disconnects the client and deletes its {plural(c.subscriptions, 'subscription')} and {plural(c.waiting + c.in_flight, 'unacknowledged message')}.</p>
          </DialogButton>
        )}
      </Head>
      <AlarmsOf client={id} />
      <BansOf client={id} user={c?.user} address={c?.address} />
      {gone
        ? <>
          <PartialNote missing={refusals?.missing} />
          <p>No connected client or persistent session{refusals?.missing?.length ? ' on the other nodes' : ''} has this client ID{inTenant && ' outside the tenants'}.</p>
          {inTenant && <Suggestions id={id} />}
        </>
        : <ErrorMessage failure={failure} />}
      <PartialNote missing={c?.missing} />
      {c && <Presence c={c} />}
      {c?.throttled && <p class="notice" role="status"><b>Throttled.</b> Its publishes are delayed, because they exceed <code>{c.throttled}</code>.</p>}
      {session && (
        <>
          <Figures>
            <Figure name="In flight" note={!c.connected ? undefined : c.silent ? <>limit {brief(c.max_in_flight)}, no acknowledgment for <Age of={c.silent} /></> : `limit ${brief(c.max_in_flight)}`} alarm={c.connected && c.in_flight >= c.max_in_flight}>{brief(c.in_flight)}</Figure>
            <Figure name="Queued" note={`${bytes(c.waiting_bytes)}; ${c.max_waiting < 0 ? "grows while the disk has room" : `limit ${brief(c.max_waiting)} messages`}`} alarm={c.waiting > 0 && c.connected}>{brief(c.waiting)}</Figure>
            <Figure name="Dropped" note={drops.length ? <>since <Time at={drops.map((r) => r.first).sort()[0]} /></> : 'in the last hour'} alarm={drops.length > 0}>{brief(drops.reduce((n, r) => n + r.times, 0))}</Figure>
            <Figure name="Subscriptions">{brief(c.subscriptions)}</Figure>
          </Figures>
          <dl class="pairs">
            {c.connected && <div><dt>Listener</dt><dd>{c.listener || '–'}</dd></div>}
            <div><dt>MQTT version</dt><dd>{c.protocol}</dd></div>
            {c.connected && <div><dt>Keep alive</dt><dd>{c.keep_alive ? duration(c.keep_alive) : 'none'}</dd></div>}
            <div><dt>Session expiry</dt><dd>{c.session_expiry === neverExpires ? 'never' : c.session_expiry ? duration(c.session_expiry) : 'on disconnect'}</dd></div>
            {c.ends && <div><dt>Session ends</dt><dd><Time at={c.ends} /></dd></div>}
            {c.will && <div><dt>Will topic</dt><dd class="mono">{localName(c.will.topic!, tenant)}</dd></div>}
            <div><dt>Quotas</dt><dd>{c.quotas?.join(', ') || 'none'}</dd></div>
            {c.connected && <div><dt>Throttled</dt><dd>{c.throttled ? 'yes' : 'no'}</dd></div>}
            {c.certificate_issuer && <div><dt>Certificate issuer</dt><dd>{c.certificate_issuer}</dd></div>}
            {c.certificate_expires && <div><dt>Certificate expires</dt><dd><Expiry at={new Date(c.certificate_expires)} /></dd></div>}
          </dl>
          <Section title="Subscriptions" note={c.filters.length < c.subscriptions ? `showing the first ${c.filters.length}` : undefined}>
            <Table
              label="Subscriptions" rows={c.filters} id={(s) => `${s.group} ${s.filter}`} empty="This client has no subscriptions."
              columns={[
                { head: 'Topic filter', cell: (s) => <span class="mono">{localName(s.filter, tenant)}</span> },
                { head: 'Shared subscription group', wide: true, cell: (s) => s.group || <span class="zero">–</span> },
                { head: 'QoS', num: true, cell: (s) => s.qos },
                { head: 'Options', wide: true, cell: (s) => [s.no_local && 'no local', s.retain_as_published && 'retain as published', s.id && `identifier ${s.id}`].filter(Boolean).join(', ') },
              ]}
            />
          </Section>
          {c.waiting + c.in_flight > 0 && <QueuedMessages c={c} route={route} />}
        </>
      )}
      {(c || gone) && (
        <>
          <Section title="Recent errors"><Refusals rows={c ? c.refusals ?? [] : refusals?.items} one /></Section>
          <Connections id={id} current={c} />
          <Traffic id={id} route={route} connected={c?.connected} until={c?.connected ? undefined : c?.since} />
        </>
      )}
    </>
  )
}

/** Links to the clients of tenants that have the given ID. */
function Suggestions({ id }: { id: string }) {
  const { data } = useList<Client>(withQuery('clients', { local_id: id, limit: 1000 }), 1000)
  const matches = data?.items.filter((c) => splitName(c.id)[1] === id).slice(0, 5)
  return <p class="actions">Found in a tenant: {matches?.map((c) => <span key={c.id}><ClientLink id={c.id} /></span>)} <a href={href(['clients'], { id, tenant: '' })}>View all matches</a></p>
}

const expiryWarningDays = 21 // as for the alarm about a listener's certificate

function Expiry({ at }: { at: Date }) {
  const days = Math.floor((at.getTime() - Date.now()) / 86_400_000)
  return <span class={days < expiryWarningDays ? 'bad' : undefined} title={fullTime(at)}>{at.toLocaleDateString('en-GB', { dateStyle: 'medium' })}, {days < 0 ? 'expired' : `in ${days} d`}</span>
}

/** States whether a client is online, since when, why and from where. */
function Presence({ c }: { c: Client }) {
  return (
    <div>
      <p class="verdict">
        <b class={c.connected ? 'online' : 'warn'}>{c.connected ? 'Online' : 'Offline'}</b>
        {c.since && <> for <Age of={c.since} />, since <Time at={c.since} /></>}
        {c.reason && <>. Reason: <b>{c.reason}</b></>}
      </p>
      <p class="quiet">
        {c.connected ? 'Connected' : 'Last connected'} {c.user ? <>as <b>{c.user}</b></> : 'anonymously'}{c.address && <> from <span class="mono">{c.address}</span></>}.
        {c.node && (hasSession(c) ? ` Its session is on node ${c.node}.` : ` It was on node ${c.node}.`)}
        {!hasSession(c) && ' It has no session, so no messages are queued for it.'}
      </p>
    </div>
  )
}
