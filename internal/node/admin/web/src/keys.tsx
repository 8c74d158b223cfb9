// Named API keys for the admin API.
import { useState } from 'preact/hooks'
import { callApi, pathOf, type Schema } from './client'
import { useData, useList } from './data'
import { Damage, DialogButton } from './dialog'
import { fullDate } from './format'
import type { Me } from './me'
import { ErrorMessage, Field, Input, Table, text, Time } from './ui'

type Key = Schema<'APIKey'>

export function Keys() {
  const { data, failure } = useList<Key>('keys?limit=1000', 1000, 5)
  const [created, setCreated] = useState<Key[]>([])
  const { data: me } = useData<Me>('me')
  const create = async (form: FormData) => {
    const groups = text(form, 'groups') ? text(form, 'groups').split(',').map((s) => s.trim()) : undefined
    const scope = { role: text(form, 'role'), user: text(form, 'user') || undefined, groups, user_prefix: text(form, 'user_prefix') || undefined, tenant: text(form, 'tenant') || undefined }
    const key = await callApi<Key>('POST', pathOf('keys', text(form, 'name')), { ...scope, duration: text(form, 'duration') })
    setCreated((old) => [...old, key])
    return `API key ${key.name} created.`
  }
  const revoke = (k: Key) => (
    <DialogButton label="Revoke…" title={`Revoke API key ${k.name}`} verb="Revoke key" typed={k.name} danger run={async () => { await callApi('DELETE', pathOf('keys', k.name)); setCreated((old) => old.filter((x) => x.name !== k.name)); return `API key ${k.name} revoked.` }}>
      <p>Programs that use this key lose their access immediately.</p>
      {me?.name === `key ${k.name}` && <Damage text="the change locks you out: you are signed in with this key" />}
    </DialogButton>
  )
  return (
    <>
      <div class="actions bar">
        <DialogButton label="New API key" title="New API key" verb="Create" run={create}>
          <Field label="Name"><Input name="name" required /></Field>
          <RoleFields />
          <Field label="Tenant" hint="Leave empty for a key that has access to all tenants."><Input name="tenant" /></Field>
          <Field label="Lifetime" hint="For example 90d. Leave empty for a key that does not expire."><Input name="duration" defaultValue="90d" /></Field>
        </DialogButton>
      </div>
      {created.map((k) => <p class="verdict" role="status" key={k.name}>Copy the token of {k.name} now. It cannot be shown again: <code>{k.token}</code></p>)}
      <ErrorMessage failure={failure} />
      {(data || !failure) && (
        <Table
          label="API keys" rows={data?.items} id={(k) => k.name} empty="No API keys."
          columns={[
            { head: 'Name', cell: (k) => k.name },
            { head: 'Role', cell: (k) => [k.role, k.user, k.groups?.join(', '), k.user_prefix && `named ${k.user_prefix}*`, k.tenant && `of ${k.tenant}`].filter(Boolean).join(' ') },
            { head: 'Created', wide: true, cell: (k) => <><Time at={k.created} /> <small>by {k.by}</small></> },
            { head: 'Expires', cell: (k) => (k.expires ? <><span class="whole">{fullDate(new Date(k.expires))}</span> {Date.parse(k.expires) < Date.now() && <small class="mark bad">expired</small>}</> : 'never') },
            { head: 'Actions', cell: revoke },
          ]}
        />
      )}
    </>
  )
}

function RoleFields() {
  const [role, setRole] = useState('viewer')
  return (
    <>
      <Field label="Role"><select name="role" onChange={(e) => setRole(e.currentTarget.value)}>{['viewer', 'operator', 'admin', 'user', 'provisioner'].map((role) => <option key={role}>{role}</option>)}</select></Field>
      {role === 'user' && <Field label="User" hint="The key publishes and reads with the permissions of this user."><Input name="user" required /></Field>}
      {role === 'provisioner' && <Field label="Groups" hint="The key manages only the users of these groups. Separate with commas."><Input name="groups" /></Field>}
      {role === 'provisioner' && <Field label="Username prefix" hint="Required if clients also log in with tokens, certificates or an external service."><Input name="user_prefix" /></Field>}
    </>
  )
}
