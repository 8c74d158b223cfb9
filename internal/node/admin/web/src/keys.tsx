// Named API keys for the admin API.
import { useState } from 'preact/hooks'
import { callApi, pathOf } from './client'
import { useList } from './data'
import { DialogButton, ErrorMessage, Field, Input, Table, text, Time } from './ui'

interface Key {
  name: string
  role: string
  tenant?: string
  by: string
  created: string
  expires?: string
  token?: string
}

export function Keys() {
  const { data, failure } = useList<Key>('keys?limit=1000', 1000, 5)
  const [created, setCreated] = useState<Key>()
  const create = async (form: FormData) => {
    const key = await callApi<Key>('POST', pathOf('keys', text(form, 'name')), { role: text(form, 'role'), tenant: text(form, 'tenant') || undefined, duration: text(form, 'duration') })
    setCreated(key)
    return `API key ${key.name} created.`
  }
  const revoke = (k: Key) => (
    <DialogButton label="Revoke…" title={`Revoke API key ${k.name}`} verb="Revoke key" typed={k.name} danger run={async () => { await callApi('DELETE', pathOf('keys', k.name)); setCreated(undefined); return `API key ${k.name} revoked.` }}>
      <p>Programs that use this key lose their access immediately.</p>
    </DialogButton>
  )
  return (
    <>
      <div class="actions bar">
        <DialogButton label="New API key" title="New API key" verb="Create" run={create}>
          <Field label="Name"><Input name="name" required /></Field>
          <Field label="Role"><select name="role">{['viewer', 'operator', 'admin'].map((role) => <option key={role}>{role}</option>)}</select></Field>
          <Field label="Tenant" hint="Leave empty for a key that has access to all tenants."><Input name="tenant" /></Field>
          <Field label="Lifetime" hint="For example 90d. Leave empty for a key that does not expire."><Input name="duration" defaultValue="90d" /></Field>
        </DialogButton>
      </div>
      {created && <p class="verdict" role="status">Copy the token of {created.name} now. It cannot be shown again: <code>{created.token}</code></p>}
      <ErrorMessage failure={failure} />
      {(data || !failure) && (
        <Table
          label="API keys" rows={data?.items} id={(k) => k.name} empty="No API keys."
          columns={[
            { head: 'Name', cell: (k) => k.name },
            { head: 'Role', cell: (k) => (k.tenant ? `${k.role} of ${k.tenant}` : k.role) },
            { head: 'Created', wide: true, cell: (k) => <><Time at={k.created} /> <small>by {k.by}</small></> },
            { head: 'Expires', cell: (k) => (k.expires ? <Time at={k.expires} /> : 'never') },
            { head: 'Actions', cell: revoke },
          ]}
        />
      )}
    </>
  )
}
