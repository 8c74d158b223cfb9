// The form for the quota of one tenant. Its fields come from the configuration schema.
import { ChangeButton, ChangeDialog, type Request, type Settings, useDescriptions } from './config-change'
import { Field, Input, text } from './ui'

const limitKeys = 'quotas.*.tenant.'

/** Returns the key prefix of the quota whose only selector is the given list of tenants, if there is one. */
function findQuota({ items }: Settings, tenant: string): string | undefined {
  const hasSelector = (prefix: string) => items.some((s) => s.changed && ['users', 'groups', 'clients', 'listeners', 'anonymous'].some((key) => s.key === prefix + key))
  return items.filter((s) => /^quotas\.[^.]+\.tenants$/.test(s.key) && String(s.items) === tenant).map((s) => s.key.replace(/tenants$/, '')).find((prefix) => !hasSelector(prefix))
}

export function QuotaButton({ tenant }: { tenant: string }) {
  const fields = useDescriptions().filter((d) => d.key.startsWith(limitKeys))
  const dialog = (settings: Settings, closed: () => void) => {
    // A tenant's own quota replaces the one for all tenants, so it starts as a copy of that.
    const own = findQuota(settings, tenant), source = own ?? findQuota(settings, '*')
    let prefix = own ?? `quotas.${tenant.toLowerCase().replace(/[^a-z0-9_-]/g, '-')}.`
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
        <small>Leave a field empty for no limit. Enter sizes such as 10MiB.</small>
        <div class="settings">{fields.map((d) => <Field key={d.key} label={nameOf(d.key)} hint={d.help}><Input name={nameOf(d.key)} defaultValue={stored.get('tenant.' + nameOf(d.key))} /></Field>)}</div>
      </ChangeDialog>
    )
  }
  return fields.length > 0 ? <ChangeButton label="Edit quota…">{dialog}</ChangeButton> : null
}
