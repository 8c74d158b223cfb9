// The settings in effect on each node, the history of the cluster settings, and the reload of the nodes' files.
import { useState } from 'preact/hooks'
import { callApi, type Page } from './client'
import { type Change, ChangeButton, Changes, findDescription, requestOf, type Setting, SettingField, useDescriptions } from './config-change'
import { useData } from './data'
import { useHasRole } from './me'
import { href, type Route, setQuery } from './route'
import { ActionButton, ErrorMessage, Field, Input, PartialNote, Table, Tabs, Time } from './ui'

interface Version {
  version: number
  time: string
  author: string
  comment?: string
  changes: Change[]
}

interface Reloaded {
  status: string
  nodes: { node: string; applied?: string[]; restart_required?: string[]; unapplied?: string[]; invalid?: string; unavailable?: Record<string, string>; error?: string }[]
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
  const view = ['differing', 'changed', 'history'].find((name) => route.query.has(name)) ?? 'all'
  const descriptions = useDescriptions()
  const search = route.query.get('search') ?? ''
  const words = search.toLowerCase().split(/\s+/)
  const rows = data?.items
    .filter((s) => (view === 'differing' ? s.differs : view === 'all' || s.changed))
    .filter((s) => words.every((word) => [s.key, ...Object.values(s.values)].join(' ').toLowerCase().includes(word)))
  const tabs = [['all', 'All settings'], ['changed', 'Changed from default'], ['history', 'History'], ['differing', 'Differences']].slice(0, data?.nodes.length === 1 ? 3 : 4)
  const value = (s: Setting) => s.differs
    ? data!.nodes.map((node) => <div key={node} class={s.scope === 'node' ? undefined : 'warn'}><small>{node}</small> {s.values[node] ?? '(not set)'}</div>)
    : Object.values(s.values)[0]
  const edit = (s: Setting) => {
    if (s.read_only) return <small class="quiet">{s.scope === 'node' ? 'node setting' : 'set by the file'}</small>
    const old = s.changed ? Object.values(s.values)[0] : ''
    return (
      <ChangeButton label="Edit…" title={`Edit ${s.key}`} request={(form) => requestOf(form, { [s.key]: old })}>
        <SettingField name={s.key} value={old} description={findDescription(descriptions, s.key)} />
        <small>Leave the value empty to use the default.</small>
      </ChangeButton>
    )
  }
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
          {view === 'history' ? <History /> : <Table
            label="Settings" rows={rows} id={(s) => s.key}
            empty={view === 'differing' && !search ? 'The nodes have the same settings.' : 'No settings match.'}
            columns={[
              { head: 'Setting', cell: (s) => <><span class={s.changed ? 'mono changed' : 'mono'}>{s.key.split(/(?<=[._])/).map((part) => <>{part}<wbr /></>)}</span>{s.changed && <> <small class="mark">changed</small></>}</> },
              { head: 'Value', cell: (s) => <div class="mono">{value(s)}</div> },
              { head: 'Default', wide: true, cell: (s) => <span class="mono quiet">{s.default}</span> },
              { head: 'Actions', cell: edit },
            ]}
          />}
        </div>
      )}
    </>
  )
}

function History() {
  const { data, failure } = useData<Page<Version>>('config/history', 10)
  const restore = (v: Version) => v === data!.items[0] ? 'current' : (
    <ChangeButton label="Roll back…" title={`Roll back to version ${v.version}`} request={() => ({ rollback: v.version })}>
      <p>Makes a new version with the settings, password file and ACL rules of this one.</p>
    </ChangeButton>
  )
  if (failure && !data) return <ErrorMessage failure={failure} />
  return (
    <Table
      label="History" rows={data?.items} id={(v) => v.version} empty="The settings have never been changed."
      columns={[
        { head: 'Version', cell: (v) => <><b>{v.version}</b> <Time at={v.time} /><br /><small>{v.author}{v.comment && `: ${v.comment}`}</small></> },
        { head: 'Changes', cell: (v) => <Changes list={v.changes} /> },
        { head: 'Actions', cell: restore },
      ]}
    />
  )
}

function ReloadResult({ result }: { result: Reloaded }) {
  return (
    <div role="status">
      <PartialNote missing={result.missing} />
      {result.nodes.map((n) => (
        <p key={n.node}>
          <b>{n.node}:</b> {n.error ? <span class="bad">Failed: {n.error}</span> : n.applied ? `Applied ${n.applied.join(', ')}.` : 'No settings were applied.'}
          {n.unapplied && <span class="warn"> Not applied: {n.unapplied.join(', ')}. Run <code>millrace config apply</code>.</span>}
          {n.invalid && <span class="bad"> Invalid: {n.invalid}</span>}
          {n.unavailable && <span class="bad"> Unavailable: {Object.values(n.unavailable).join('; ')}</span>}
          {n.restart_required && <span class="warn"> Restart required for {n.restart_required.join(', ')}.</span>}
        </p>
      ))}
    </div>
  )
}
