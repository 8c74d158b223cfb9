// Bans of client IDs, users and address ranges.
import { callApi, pathOf, withQuery } from './client'
import { useList } from './data'
import { useHasRole } from './me'
import { Pagination } from './queues'
import type { Route } from './route'
import { ActionButton, DialogButton, ErrorMessage, Field, Input, Table, text, Time } from './ui'

interface Ban {
  kind: string
  value: string
  reason?: string
  by: string
  expires?: string
}

const kinds: Record<string, string> = { client: 'Client ID', user: 'User', address: 'IP address or range' }

export function Bans({ route }: { route: Route }) {
  const hasRole = useHasRole()
  const after = route.query.get('after') ?? ''
  const { data, failure } = useList<Ban>(withQuery('bans', { limit: 100, after }), 100, 5)
  const remove = (b: Ban) => <ActionButton label="Unban" run={async () => { await callApi('DELETE', pathOf('bans', b.kind, b.value)); return `${b.value} is no longer banned.` }} />
  return (
    <>
      {hasRole('operator') && <div class="actions bar"><AddBan /></div>}
      <ErrorMessage failure={failure} />
      {(data || !failure) && (
        <Table
          label="Bans" rows={data?.items} id={(b) => b.kind + b.value} empty="No clients are banned."
          columns={[
            { head: 'Banned', cell: (b) => <>{b.value} <small>{b.kind}</small></> },
            { head: 'Expires', cell: (b) => (b.expires ? <Time at={b.expires} /> : 'never') },
            { head: 'Created by', wide: true, cell: (b) => b.by },
            { head: 'Reason', wide: true, cell: (b) => b.reason ?? <span class="zero">–</span> },
            ...(hasRole('operator') ? [{ head: 'Actions', cell: remove }] : []),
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
      run={async (form) => {
        const value = client ?? text(form, 'value')
        await callApi('PUT', pathOf('bans', text(form, 'kind') || 'client', value), { duration: text(form, 'duration'), reason: text(form, 'reason'), purge: form.has('purge'), force: form.has('force') })
        return `${value} is banned.`
      }}
    >
      <p>Matching clients are disconnected and cannot connect to any node. Their sessions are kept, and their will messages are not published.</p>
      {!client && <Field label="Ban by"><select name="kind">{Object.entries(kinds).map(([kind, name]) => <option key={kind} value={kind}>{name}</option>)}</select></Field>}
      {!client && <Field label="Value"><Input name="value" required /></Field>}
      <Field label="Duration" hint="For example 30m or 7d. Leave empty for a permanent ban."><Input name="duration" defaultValue="1h" /></Field>
      <Field label="Reason"><input name="reason" maxLength={200} autocomplete="off" /></Field>
      <label class="check"><input type="checkbox" name="purge" /> Also delete their retained and undelivered messages</label>
      {!client && <label class="check"><input type="checkbox" name="force" /> Force: ban a client ID that exists only in tenants. Their clients are not affected.</label>}
    </DialogButton>
  )
}
