// Bans of client IDs, users and address ranges.
import { callApi, clientPath, type Schema, withQuery } from './client'
import { useList } from './data'
import { DialogButton } from './dialog'
import { useHasRole } from './me'
import { Pagination } from './queues'
import type { Route } from './route'
import { ActionButton, ErrorMessage, Field, Input, Table, text, Time } from './ui'

type Ban = Schema<'Ban'>

const kinds: Record<string, string> = { client: 'Client ID', user: 'User', address: 'IP address or range' }

function Unban({ b }: { b: Ban }) {
  return <ActionButton label="Unban" run={async () => { await callApi('DELETE', clientPath('bans', b.kind, b.value)); return `${b.value} is no longer banned.` }} />
}

/** Names the bans that keep a client from connecting. */
export function BansOf(client: { client: string; user?: string; address?: string }) {
  const hasRole = useHasRole()
  const { data } = useList<Ban>(withQuery('bans', client), 100, 5)
  return (
    <>
      {data?.items.map((b) => (
        <p class="notice" role="status" key={b.kind + b.value}>
          <b>Banned</b> {b.expires ? <>until <Time at={b.expires} /></> : 'permanently'}, as {b.kind} {b.value}, by {b.by}. {b.reason && `Reason: ${b.reason}`} {hasRole('operator') && <Unban b={b} />}
        </p>
      ))}
    </>
  )
}

export function Bans({ route }: { route: Route }) {
  const hasRole = useHasRole()
  const after = route.query.get('after') ?? ''
  const { data, failure } = useList<Ban>(withQuery('bans', { limit: 100, after }), 100, 5)
  return (
    <>
      {hasRole('operator') && <div class="actions bar"><AddBan /></div>}
      <ErrorMessage failure={failure} />
      {(data || !failure) && (
        <Table
          log label="Bans" rows={data?.items} id={(b) => b.kind + b.value} empty="No clients are banned."
          columns={[
            { head: 'Banned', cell: (b) => <><span class="name">{b.value}</span> <small>{b.kind}</small></> },
            { head: 'Expires', cell: (b) => <><span class="narrow">expires </span>{b.expires ? <Time at={b.expires} /> : 'never'}</> },
            { head: 'Created by', wide: true, cell: (b) => b.by },
            { head: 'Reason', cell: (b) => b.reason ?? <span class="zero">–</span> },
            ...(hasRole('operator') ? [{ head: 'Actions', cell: (b: Ban) => <Unban b={b} /> }] : []),
          ]}
        />
      )}
      <Pagination after={after} next={data?.next} path={['access', 'bans']} />
    </>
  )
}

/** A button that creates a ban. If client is set, it bans that client ID. */
export function AddBan({ client }: { client?: string }) {
  return (
    <DialogButton
      label={client ? 'Ban…' : 'New ban'} title={client ? `Ban ${client}` : 'New ban'} verb="Ban" danger
      run={async (form, { confirm }) => {
        const value = client ?? text(form, 'value')
        await callApi('PUT', withQuery(clientPath('bans', text(form, 'kind') || 'client', value), { confirm }), { duration: text(form, 'duration'), reason: text(form, 'reason'), purge: form.has('purge'), force: form.has('force') })
        return `${value} is banned.`
      }}
    >
      <p>Matching clients are disconnected and cannot connect to any node. Their sessions are kept, and their will messages are not published.</p>
      {!client && <Field label="Ban by"><select name="kind">{Object.entries(kinds).map(([kind, name]) => <option key={kind} value={kind}>{name}</option>)}</select></Field>}
      {!client && <Field label="Value"><Input name="value" required /></Field>}
      <Field label="Duration" hint="For example 30m or 7d. Leave empty for a permanent ban."><Input name="duration" defaultValue="1h" /></Field>
      <Field label="Reason"><input name="reason" maxLength={200} autocomplete="off" /></Field>
      <label class="check"><input type="checkbox" name="purge" /> Also delete the retained and queued messages that they have published</label>
      {!client && <label class="check"><input type="checkbox" name="force" /> Force: ban a client ID that exists only in tenants. Their clients are not affected.</label>}
    </DialogButton>
  )
}
