// The timeline: past alarms, node changes, versions of the settings and admin actions.
import { alarmLink } from './alarms'
import { type Schema, withQuery } from './client'
import { useList } from './data'
import { sentence } from './format'
import { useHasRole } from './me'
import { Pagination } from './queues'
import { href, type Route, setQuery } from './route'
import { ErrorMessage, Head, PartialNote, Table, Time } from './ui'

type TimelineEvent = Schema<'TimelineEvent'>

const kinds: Record<string, string> = { alarm: 'Alarm', node: 'Node', backlog: 'Deleted backlog', config: 'Settings', admin: 'Admin action' }

function linkOf(e: TimelineEvent): string | undefined {
  if (e.code) return alarmLink({ code: e.code, subject: e.subject })
  return e.kind === 'config' ? href(['settings'], { history: 'true' }) : undefined
}

function Description({ e }: { e: TimelineEvent }) {
  const to = linkOf(e)
  const text = e.code && !e.severity ? `alarm ${e.code} cleared` : e.text
  return <>{e.subject && <>{to ? <a class="within" href={to}>{e.subject}</a> : <b>{e.subject}</b>}{e.code ? ': ' : ' '}</>}<span class={e.kind === 'admin' ? 'mono' : undefined}>{text}</span>{e.impact?.text && <p class="quiet">{sentence(e.impact.text)}</p>}</>
}

export function Timeline({ route }: { route: Route }) {
  const hasRole = useHasRole()
  const after = route.query.get('after') ?? ''
  const kind = route.query.get('kind') ?? ''
  const { data, failure } = useList<TimelineEvent>(withQuery('timeline', { limit: 100, after, kind }), 100, after ? 0 : 5)
  return (
    <>
      <Head title="Timeline">
        <select name="kind" aria-label="Kind of event" value={kind} onChange={(e) => setQuery({ kind: e.currentTarget.value || undefined, after: undefined })}>
          <option value="">All events</option>
          {Object.entries(kinds).slice(0, hasRole('admin') ? 5 : 3).map(([name, label]) => <option key={name} value={name}>{label}</option>)}
        </select>
      </Head>
      <ErrorMessage failure={failure} />
      <PartialNote missing={data?.missing} />
      {(data || !failure) && (
        <div>
          <Table
            log label="Events, newest first" rows={data?.items.map((e, i) => ({ ...e, i }))} id={(e) => e.i}
            columns={[
              { head: 'Time', cell: (e) => <Time at={e.time} /> },
              { head: 'Kind', cell: (e) => <span class="whole">{kinds[e.kind]}{e.severity && <>, <span class={e.severity === 'critical' ? 'bad' : 'warn'}>{e.severity}</span></>}</span> },
              ...(data?.items.some((e) => e.nodes) ? [{ head: 'Seen by', wide: true, cell: (e: TimelineEvent) => <span class="whole">{e.nodes?.join(', ')}</span> }] : []),
              { head: 'Event', cell: (e) => <Description e={e} /> },
            ]}
            empty="No events of this kind."
          />
          <Pagination after={after} next={data?.next} path={['timeline']} keep={{ kind }} />
        </div>
      )}
    </>
  )
}
