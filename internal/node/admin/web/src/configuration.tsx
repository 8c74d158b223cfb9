// The settings in effect on each node, and the reload of their configuration files.
import { useState } from 'preact/hooks'
import { callApi } from './client'
import { useData } from './data'
import { useHasRole } from './me'
import { href, type Route, setQuery } from './route'
import { ActionButton, ErrorMessage, Field, Input, PartialNote, Table, Tabs } from './ui'

interface Setting {
  key: string
  values: Record<string, string>
  differs: boolean
  changed: boolean
  default?: string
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
  const view = ['differing', 'changed'].find((name) => route.query.has(name)) ?? 'all'
  const search = route.query.get('search') ?? ''
  const words = search.toLowerCase().split(/\s+/)
  const rows = data?.items
    .filter((s) => (view === 'differing' ? s.differs && !s.per_node : view === 'all' || s.changed))
    .filter((s) => words.every((word) => [s.key, ...Object.values(s.values)].join(' ').toLowerCase().includes(word)))
  const tabs = [['all', 'All settings'], ['changed', 'Changed from default'], ['differing', 'Differences']].slice(0, data?.nodes.length === 1 ? 2 : 3)
  const value = (s: Setting) => s.differs
    ? data!.nodes.map((node) => <div key={node} class={s.per_node ? undefined : 'warn'}><small>{node}</small> {s.values[node] ?? '(not set)'}</div>)
    : Object.values(s.values)[0]
  return (
    <>
      <div class="filters">
        {hasRole('admin') && <Field label="Search names and values"><Input type="search" name="search" value={search} onInput={(e) => setQuery({ search: e.currentTarget.value })} /></Field>}
        {hasRole('operator') && <div class="actions"><ActionButton label="Reload configuration" run={reload} /></div>}
      </div>
      {reloaded && <ReloadResult result={reloaded} />}
      <ErrorMessage failure={failure} />
      <PartialNote missing={data?.missing} />
      {!hasRole('admin') && <p class="quiet">Viewing the settings requires the admin role.</p>}
      {data && (
        <div class="configuration">
          <Tabs label="Settings to show" current={view} items={tabs.map(([name, text]) => [name, text, href(['settings'], { [name]: name === 'all' ? '' : 'true', search })])} />
          <Table
            label="Settings" rows={rows} id={(s) => s.key}
            empty={view === 'differing' && !search ? 'The nodes differ only in names, addresses, file locations and sizing.' : 'No settings match.'}
            columns={[
              { head: 'Setting', cell: (s) => <><span class={s.changed ? 'mono changed' : 'mono'}>{s.key}</span>{s.changed && <> <small class="mark">changed</small></>}</> },
              { head: 'Value', cell: (s) => <div class="mono">{value(s)}</div> },
              { head: 'Default', wide: true, cell: (s) => <span class="mono quiet">{s.default}</span> },
            ]}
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
