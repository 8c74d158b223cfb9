// The settings in effect on each node, and the reload of their configuration files.
import { useState } from 'preact/hooks'
import { callApi } from './client'
import { useData } from './data'
import { useHasRole } from './me'
import { href, type Route } from './route'
import { ActionButton, ErrorMessage, Head, PartialNote, Table, Tabs } from './ui'

interface Setting {
  key: string
  values: Record<string, string>
  differs: boolean
  per_node: boolean
}

interface Reloaded {
  status: string
  nodes: { node: string; applied?: string[]; restart_required?: string[]; error?: string }[]
  missing?: string[]
}

export function Configuration({ route }: { route: Route }) {
  const hasRole = useHasRole()
  const { data, failure } = useData<{ nodes: string[]; items: Setting[]; missing?: string[] }>(hasRole('admin') ? 'config' : undefined, 10)
  const [reloaded, setReloaded] = useState<Reloaded>()
  const reload = async () => {
    const result = await callApi<Reloaded>('POST', 'reload?all=true')
    setReloaded(result)
    return result.status === 'reloaded' ? 'Configuration reloaded.' : 'Some changes are not in effect.'
  }
  const differing = route.query.has('differing')
  const value = (s: Setting) => s.differs
    ? data!.nodes.map((node) => <div key={node} class={s.per_node ? undefined : 'warn'}><small>{node}</small> {s.values[node] ?? '(not set)'}</div>)
    : Object.values(s.values)[0]
  return (
    <>
      <Head title="Configuration">{hasRole('operator') && <ActionButton label="Reload configuration" run={reload} />}</Head>
      {reloaded && <ReloadResult result={reloaded} />}
      <ErrorMessage failure={failure} />
      <PartialNote missing={data?.missing} />
      {!hasRole('admin') && <p class="quiet">Viewing the settings requires the admin role.</p>}
      {data && (
        <div>
          {data.nodes.length > 1 && <Tabs label="Settings to show" current={String(differing)} items={[['false', 'All settings', href(['settings'])], ['true', 'Differences', href(['settings'], { differing: 'true' })]]} />}
          <Table
            label="Settings" rows={data.items.filter((s) => !differing || (s.differs && !s.per_node))} id={(s) => s.key} empty="The nodes differ only in names, addresses, file locations and sizing."
            columns={[{ head: 'Setting', cell: (s) => <span class="mono">{s.key}</span> }, { head: 'Value', cell: (s) => <div class="mono">{value(s)}</div> }]}
          />
        </div>
      )}
    </>
  )
}

function ReloadResult({ result }: { result: Reloaded }) {
  return (
    <div role="status">
      <PartialNote missing={result.missing} />
      {result.nodes.map((n) => (
        <p key={n.node}>
          <b>{n.node}:</b> {n.error ? <span class="bad">Failed: {n.error}</span> : n.applied ? `Applied ${n.applied.join(', ')}.` : 'No settings were applied.'}
          {n.restart_required && <span class="warn"> Restart required for {n.restart_required.join(', ')}.</span>}
        </p>
      ))}
    </div>
  )
}
