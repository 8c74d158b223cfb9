// Connectors, which exchange messages with remote brokers and endpoints.
import { useEffect, useState } from 'preact/hooks'
import { callApi, pathOf, type Schema, withQuery } from './client'
import { useData, useList } from './data'
import { DialogButton } from './dialog'
import { count, duration, plural } from './format'
import { useHasRole } from './me'
import { Preview } from './preview'
import { QueueCharts } from './queue'
import { countCell } from './queues'
import { href, type Route } from './route'
import { ActionButton, Age, ErrorMessage, Figure, Figures, Head, Section, Table, Time } from './ui'

/** The buttons that add, edit and remove a connector. Only an admin needs their code. */
function ConnectorButtons(props: { name?: string; to?: string }) {
  const [loaded, setLoaded] = useState<typeof import('./connector-form')>()
  useEffect(() => { import('./connector-form').then(setLoaded, () => {}) }, []) // the page reports an unreachable node
  return loaded ? <loaded.ConnectorButtons {...props} /> : null
}

type Connector = Schema<'ConnectorState'>

const queueOf = (name: string) => 'connector.' + name

const tone: Record<string, string> = { waiting: 'bad', paused: 'warn' }

const State = ({ c }: { c: Connector }) => <span class={tone[c.state]} title={c.error}>{c.state}</span>

/** Shows the number of permanently rejected messages, linked to the dead letters of the connector's queue. */
const DeadLetterCount = ({ c }: { c: Connector }) => (c.set_aside ? <a class="bad" href={href(['queues', queueOf(c.name), 'letters'])}>{count(c.set_aside)}</a> : countCell(0))

const year = 365 * 86400

const TimeUntilFull = ({ c }: { c: Connector }) => (c.waiting && c.room_seconds ? <>{c.room_seconds > year ? 'over a year' : duration(c.room_seconds)}</> : <span class="zero">–</span>)

export function Connectors({ route }: { route: Route }) {
  const hasRole = useHasRole()
  const after = route.query.get('after') ?? ''
  const { data, failure } = useList<Connector>(withQuery('connectors', { limit: 100, after }), 100, 3)
  return (
    <>
      <Head title="Connectors">{hasRole('admin') && <ConnectorButtons />}</Head>
      <ErrorMessage failure={failure} />
      {(data || !failure) && (
        <Table
          label="Connectors" rows={data?.items} id={(c) => c.name}
          columns={[
            { head: 'Connector', cell: (c) => <a href={href(['connectors', c.name])}>{c.name}</a> },
            { head: 'Remote endpoint', wide: true, cell: (c) => c.to || <span class="zero">–</span> },
            { head: 'State', cell: (c) => <State c={c} /> },
            { head: 'Delay', num: true, cell: (c) => (c.waiting ? <Age of={c.oldest} /> : <span class="zero">–</span>) },
            { head: 'Backlog', num: true, cell: (c) => countCell(c.waiting) },
            { head: 'Time until full', num: true, wide: true, cell: (c) => <TimeUntilFull c={c} /> },
            { head: 'Dead letters', num: true, cell: (c) => <DeadLetterCount c={c} /> },
            { head: 'Dropped', num: true, wide: true, cell: (c) => countCell(c.dropped) },
          ]}
          empty="No connectors are configured."
        />
      )}
    </>
  )
}

export function ConnectorView({ route }: { route: Route }) {
  const name = route.path[1]
  const hasRole = useHasRole()
  const path = pathOf('connectors', name)
  const { data: c, failure } = useData<Schema<'ConnectorDetail'>>(path, 2)
  return (
    <>
      <Head title={name} trail={['Connectors', href(['connectors'])]}>{c && hasRole('operator') && <Actions c={c} path={path} />}{c && hasRole('admin') && <ConnectorButtons name={name} to={c.to} />}</Head>
      <ErrorMessage failure={failure} />
      {c && (
        <>
          <p>{c.to && c.to + ': '}<State c={c} />{c.error && <>, {c.error}</>}</p>
          <Figures>
            <Figure name="Backlog" alarm={c.state === 'waiting' && c.waiting > 0}><a href={href(['queues', queueOf(name)])}>{count(c.waiting)}</a></Figure>
            <Figure name="Delay">{c.waiting ? <Age of={c.oldest} /> : '–'}</Figure>
            <Figure name="Time until full"><TimeUntilFull c={c} /></Figure>
            <Figure name="Dead letters" alarm={c.set_aside > 0}><DeadLetterCount c={c} /></Figure>
            <Figure name="Sent" note={c.filtered > 0 && `${count(c.filtered)} filtered out`}>{count(c.sent)}</Figure>
            <Figure name="Received">{count(c.received)}</Figure>
          </Figures>
          <QueueCharts route={route} name={queueOf(name)} depth={c.waiting} connector={{ out: !!c.out?.length, in: !!c.in?.length }} />
          <Section title="Routes">
            <Table
              label="Routes" rows={[...(c.out ?? []).map((route) => ['out', route]), ...(c.in ?? []).map((route) => ['in', route])]} id={String} empty="No routes."
              columns={[{ head: 'Direction', cell: ([direction]) => direction }, { head: 'Topic filter and mapping', cell: ([, route]) => <span class="mono">{route}</span> }]}
            />
          </Section>
          {c.out_yaml && hasRole('operator') && <Preview key={name} path={path} yaml={c.out_yaml} />}
          <Section title="Connections">
            <Table
              label="Connections" rows={c.connections} id={(l) => l.direction + l.partition} empty="No connections."
              columns={[
                { head: 'Direction', cell: (l) => l.direction },
                { head: 'Partition', num: true, cell: (l) => l.partition },
                { head: 'Node', cell: (l) => l.node },
                { head: 'State', cell: (l) => (l.up ? 'up' : <span class="bad">down</span>) },
                { head: 'Since', cell: (l) => <Time at={l.since} /> },
                { head: 'Error', cell: (l) => l.error ?? '–' },
              ]}
            />
          </Section>
        </>
      )}
    </>
  )
}

function Actions({ c, path }: { c: Connector; path: string }) {
  const queue = pathOf('queues', queueOf(c.name))
  return (
    <>
      <ActionButton label="Test connection" run={async () => (await callApi<{ answer: string }>('POST', path + '/try')).answer} />
      {c.state === 'paused'
        ? <ActionButton label="Resume" run={async () => { await callApi('POST', queue + '/resume'); return `Connector ${c.name} resumed.` }} />
        : <ActionButton label="Pause" run={async () => { await callApi('POST', queue + '/pause'); return `Connector ${c.name} paused.` }} />}
      <DialogButton label="Send retained…" title="Send retained messages" verb="Send" run={async () => `${plural((await callApi<{ messages: number }>('POST', path + '/sync')).messages, 'retained message')} sent.`}>
        <p>Resends retained messages to the remote endpoint. Use this if the endpoint has lost them.</p>
      </DialogButton>
    </>
  )
}
