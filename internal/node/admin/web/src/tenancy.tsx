// The tenant selector, and the translation between a tenant's local names and the global names of the API (docs/design/tenants.md).
import { useList } from './data'
import { href, type Query, selectedTenant } from './route'

/** Returns the prefix of a tenant's client IDs and ordinary topics, or '' without a tenant. */
export const rootOf = (tenant: string) => tenant && `$tenants/${tenant}/`

/** Splits a global client ID or topic into its tenant, which may be empty, and its local name. */
export function splitName(name: string): [tenant: string, local: string] {
  const [, tenant = '', local = name] = /^\$tenants(?:-sys)?\/([^/]+)\/(.*)/s.exec(name) ?? []
  return [tenant, local]
}

/** Removes the prefix of the given tenant from a client ID, topic or filter. Other names stay global. */
export function localName(name: string, tenant = selectedTenant()): string {
  const [owner, local] = splitName(name)
  return owner === tenant ? local : name
}

/** Returns the global form of a topic or filter of the selected tenant. A name that has this tenant's prefix is unchanged. */
export function globalTopic(name = ''): string {
  const tenant = selectedTenant()
  const [, share = '', rest] = /^(\$share\/[^/]+\/)?(.*)/s.exec(name)!
  if (!tenant || !name || splitName(rest)[0] === tenant) return name
  const qualify = (s: string) => s.replace('/', `/${tenant}:`)
  if (/^\$(queue|stream)\//.test(rest)) return share + qualify(rest)
  return `${qualify(share)}$tenants${rest[0] === '$' ? '-sys' : ''}/${tenant}/${rest}`
}

/** Returns the global form of a client ID of the selected tenant. An ID that names a tenant is unchanged. */
export const globalClient = (id: string) => (id && !splitName(id)[0] ? rootOf(selectedTenant()) + id : id)

/** Links to a client by its own ID. It also names the client's tenant, unless that is selected. */
export function ClientLink({ id }: { id: string }) {
  const [tenant, local] = splitName(id)
  return <><a class="name" href={href(['clients', id])}>{local}</a>{tenant !== selectedTenant() && <> <small>{tenant}</small></>}</>
}

/** Selects a tenant for the view at path, and resets the view's parameters other than keep. It is hidden if there are no tenants. */
export function TenantFilter({ path, keep }: { path: string[]; keep?: Query }) {
  const { data } = useList<{ name: string }>('tenants?limit=200', 200)
  const selected = selectedTenant()
  const names = [...new Set([...(data?.items.map((t) => t.name) ?? []), selected])].filter(Boolean)
  if (names.length === 0) return null
  const select = (tenant: string) => { location.hash = tenant === '*' ? href(['tenants']) : href(path, { ...keep, tenant }) }
  return (
    <select name="tenant" aria-label="Tenant" value={selected} onChange={(e) => select(e.currentTarget.value)}>
      <option value="">All tenants</option>
      {names.map((name) => <option key={name}>{name}</option>)}
      {data?.next && <option value="*">Search tenants…</option>}
    </select>
  )
}
