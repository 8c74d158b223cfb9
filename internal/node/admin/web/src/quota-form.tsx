// The form for the quota of one tenant. Its fields come from the configuration schema.
import { ChangeButton, ChangeDialog, type Request, type Settings, useDescriptions } from './config-change'
import { Field, Input, text } from './ui'

const limitKeys = 'quotas.*.tenant.'

interface Quota {
  prefix: string // of its keys
  tenants: string[]
}

/** Returns the quotas that select clients only by their tenant, or not at all, in name order. */
function listQuotas({ items }: Settings): Quota[] {
  const hasSelector = (prefix: string) => items.some((s) => s.changed && ['users', 'groups', 'clients', 'listeners', 'anonymous'].some((key) => s.key === prefix + key))
  const all = items.filter((s) => /^quotas\.[^.]+\.tenants$/.test(s.key)).map((s) => ({ prefix: s.key.replace(/tenants$/, ''), tenants: s.items ?? [] }))
  return all.filter((q) => !hasSelector(q.prefix)).sort((a, b) => (a.prefix < b.prefix ? -1 : 1))
}

/** A button that edits the quota of a tenant. inEffect names the quotas that limit it now. */
export function QuotaButton({ tenant, inEffect }: { tenant: string; inEffect: string[] }) {
  const fields = useDescriptions().filter((d) => d.key.startsWith(limitKeys))
  const dialog = (settings: Settings, closed: () => void) => {
    const all = listQuotas(settings), named = all.filter((q) => q.tenants.length > 0 && String(q.tenants) !== '*')
    const existing = named.find((q) => inEffect.some((name) => q.prefix === `quotas.${name}.`)) ?? named.find((q) => q.tenants.includes(tenant))
    const own = existing?.prefix
    // A client gets only the first matching quota. A new one therefore sorts late, and starts as a copy of the one that it replaces.
    const source = own ?? (all.find((q) => String(q.tenants) === '*') ?? all.find((q) => q.tenants.length === 0))?.prefix
    let prefix = own ?? `quotas.z-${tenant.toLowerCase().replace(/[^a-z0-9_-]/g, '-')}.`
    while (!own && settings.items.some((s) => s.key.startsWith(prefix))) prefix = prefix.replace(/\.$/, '-tenant.')
    const inherited = settings.items.filter((s) => source && s.key.startsWith(source) && s.changed && s.key !== source + 'tenants')
    const stored = new Map(inherited.map((s) => [s.key.slice(source!.length), Object.values(s.values)[0]]))
    const nameOf = (key: string) => key.slice(limitKeys.length)
    const request = (form: FormData): Request => {
      const values = new Map([...stored, ...fields.map((d) => ['tenant.' + nameOf(d.key), text(form, nameOf(d.key))] as const)])
      const changed = [...values].filter(([key, value]) => value !== (own ? stored.get(key) ?? '' : ''))
      return {
        set: Object.fromEntries(changed.filter(([, value]) => value).map(([key, value]) => [prefix + key, value])),
        unset: changed.filter(([, value]) => !value).map(([key]) => prefix + key),
        lists: own || changed.length === 0 ? {} : { [prefix + 'tenants']: [tenant] },
      }
    }
    return (
      <ChangeDialog title={`Quota of ${tenant}`} wide version={settings.version} request={request} closed={closed}>
        {existing && String(existing.tenants) !== tenant && <p class="notice">This quota is shared. A change applies to all of its tenants: {existing.tenants.join(', ')}.</p>}
        <small>Enter sizes such as 10MiB. An empty field sets no limit here, but a quota for all tenants may then apply.</small>
        <div class="settings">{fields.map((d) => <Field key={d.key} label={nameOf(d.key)} hint={d.help}><Input name={nameOf(d.key)} defaultValue={stored.get('tenant.' + nameOf(d.key))} /></Field>)}</div>
      </ChangeDialog>
    )
  }
  return fields.length > 0 ? <ChangeButton label="Edit quota…">{dialog}</ChangeButton> : null
}
