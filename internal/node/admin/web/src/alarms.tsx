// The list of active alarms.
import { callApi, type Schema } from './client'
import { useData } from './data'
import { useHasRole } from './me'
import type { Overview } from './overview'
import { ReasonText } from './refusals'
import { href } from './route'
import { ActionButton, Time } from './ui'

export type Alarm = Schema<'Alarm'>

const queueAlarm = /queue|members|letters|messages/
const clientAlarm = /client/

/** Returns the URL of the view that shows the cause of an alarm, if there is one. */
export function alarmLink(a: Pick<Alarm, 'code' | 'subject'>): string | undefined {
  if (a.code.startsWith('connector_') && a.subject) return href(['connectors', a.subject])
  if (a.code.startsWith('config_') || a.code === 'restart_required') return href(['settings'], { history: 'true' })
  if (a.subject?.startsWith('$share/') && a.code === 'dead_letters') return href(['groups', a.subject.replace(/^(\$share\/[^/]*?)(\$dlq)?\//, '$1$$dlq/')])
  if (a.subject?.startsWith('$share/') && !clientAlarm.test(a.code)) return href(['groups'], { search: a.subject! })
  if (a.subject?.startsWith('$') && a.code === 'messages_lost') return href(['explain'])
  if (queueAlarm.test(a.code)) return href(['queues', a.subject!, ...(a.code === 'dead_letters' ? ['letters'] : [])])
  if (clientAlarm.test(a.code)) return a.subject ? href(['clients', a.subject]) : href(['explain'])
  if (['node_down', 'node_lagging', 'link_slow', 'no_quorum', 'too_few_nodes', 'standby_behind'].includes(a.code) || (a.code === 'disk_full' && a.subject)) return href(['cluster'])
  return undefined
}

/** Lists alarms. Set own to omit their subject when the current view already names it. */
export function Alarms({ list, own }: { list: Alarm[]; own?: boolean }) {
  const hasRole = useHasRole()
  if (list.length === 0) return null
  return (
    <ul class="alarms" aria-label="Alarms">
      {[...list].sort((a, b) => a.severity.localeCompare(b.severity)).map((a) => { // critical before warning
        const to = alarmLink(a)
        return (
          <li key={a.code + a.subject + a.nodes} class={a.severity}>
            <span class="severity">{a.severity}</span>
            <span>{a.subject && !own && <>{to ? <a href={to}>{a.subject}</a> : <b>{a.subject}</b>}: </>}<ReasonText text={a.text} />{!a.subject && to && <> (<a href={to}>details</a>)</>}</span>
            <small>
              {a.nodes && `${a.nodes.join(', ')}, `}since <Time at={a.since} />
              {a.code === 'messages_lost' && hasRole('operator') && (
                <> <ActionButton label="Dismiss" run={async () => { await callApi('POST', 'alarms/dismiss', { subject: a.subject }); return 'Alarm dismissed.' }} /></>
              )}
            </small>
          </li>
        )
      })}
    </ul>
  )
}

/** Lists the alarms of one client or queue on its detail view. */
export function AlarmsOf({ client, queue }: { client?: string; queue?: string }) {
  const { data: o } = useData<Overview>('overview', 5)
  const kind = client === undefined ? queueAlarm : clientAlarm
  return <Alarms own list={o?.alarms.filter((a) => kind.test(a.code) && a.subject === (client ?? queue)) ?? []} />
}
