// The table of recent client errors and their reasons.
import type { Schema } from './client'
import { count } from './format'
import { href } from './route'
import { ClientLink } from './tenancy'
import { Table, Time } from './ui'

export type Refusal = Schema<'Refusal'>

/** Shows a reason text. If the text cites an ACL rule as file:line, the citation links to that rule. */
export function ReasonText({ text }: { text: string }) {
  const [, before, at, line, rest] = /^(.*?)(\S+:(\d+))( (?:denies|allows) it.*)$/.exec(text) ?? []
  return at ? <>{before}<a class="within" href={href(['access', 'rules'], { line })}>{at}</a>{rest}</> : <>{text}</>
}

/** Reports whether an entry is a local route that moved to another node, which takes over its own session. */
const isRouteFailover = (r: Refusal) => r.what === 'session taken over' && /^connector\/.+\.local/.test(r.client ?? '')

/** Lists client errors. Set one to omit the client column when all rows belong to the same client. */
export function Refusals({ rows, one }: { rows?: Refusal[]; one?: boolean }) {
  return (
    <Table
      log label="Client errors" rows={rows?.filter((r) => !isRouteFailover(r))} id={(r) => [r.client, r.address, r.what, r.code, r.first, r.node].join('\n')} empty="No errors in the last hour."
      columns={[
        { head: 'Last seen', cell: (r) => <Time at={r.last} /> },
        ...(one ? [] : [{ head: 'Client ID', cell: (r: Refusal) => (r.client ? <ClientLink id={r.client} /> : '–') }]),
        ...(rows?.[0]?.node ? [{ head: 'Node', wide: true, cell: (r: Refusal) => r.node }] : []),
        { head: 'Address', wide: true, cell: (r) => <span class="mono whole">{r.address}</span> },
        { head: 'Event', cell: (r) => <span class="bad whole">{r.what}</span> },
        { head: 'Reason', cell: (r) => <>{r.about && <span class="mono">{r.about} </span>}{r.detail ? <ReasonText text={r.detail} /> : r.reason} <small>0x{r.code.toString(16)}{r.detail && ' ' + r.reason}</small></> },
        { head: 'Count', num: true, cell: (r) => <>{count(r.times)}<span class="narrow">{r.times === 1 ? ' time' : ' times'}</span></> },
      ]}
    />
  )
}
