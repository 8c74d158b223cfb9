// The settings in effect on each node, the history of the cluster settings, and the reload of the nodes' files.
import { useState } from 'preact/hooks'
import { callApi, type Page, type Schema } from './client'
import { ChangeButton, ChangeDialog, Changes, type Description, findDescription, type Setting, SettingHelp, type Settings, useDescriptions } from './config-change'
import { useData } from './data'
import { plural } from './format'
import { useHasRole } from './me'
import { href, type Route, setQuery } from './route'
import { ActionButton, ErrorMessage, Field, Input, Loading, PartialNote, Table, Tabs, text, Time } from './ui'

type Version = Schema<'ConfigVersion'>
type Reloaded = Schema<'Reloaded'>

export function Configuration({ route }: { route: Route }) {
  const hasRole = useHasRole()
  const { data, failure } = useData<Settings>(hasRole('admin') ? 'config' : undefined, 10)
  const [reloaded, setReloaded] = useState<Reloaded>()
  const reload = async () => {
    const result = await callApi<Reloaded>('POST', 'reload?all=true')
    setReloaded(result)
    return result.status === 'reloaded' ? 'Configuration reloaded.' : 'Some changes are not in effect.'
  }
  const descriptions = useDescriptions()
  const search = route.query.get('search') ?? ''
  const view = ['differing', 'changed', 'history', 'advanced'].find((name) => route.query.has(name)) ?? (search ? 'advanced' : 'common')
  const words = search.toLowerCase().split(/\s+/)
  const rows = descriptions.length === 0 ? undefined : data?.items
    .map((s) => ({ ...s, d: findDescription(descriptions, s.key) }))
    .filter((s) => (view === 'common' ? s.d?.common : view === 'differing' ? s.differs : view === 'advanced' || s.changed))
    .filter((s) => words.every((word) => [s.key, s.d?.label, s.d?.help, ...Object.values(s.values)].join(' ').toLowerCase().includes(word)))
  const tabs = [['common', 'Common'], ['advanced', 'Advanced'], ['changed', 'Changed'], ['history', 'History'], ['differing', 'Differences']].slice(0, data?.nodes.length === 1 ? 4 : 5)
  const list = (rows: DescribedSetting[]) => <ul class="setting-list">{rows.map((s) => <SettingRow key={s.key} s={s} nodes={data!.nodes} isCommon={view === 'common'} />)}</ul>
  const settings = () => {
    if (!rows) return <Loading />
    if (rows.length === 0) return <div class="empty">{view === 'differing' && !search ? 'The nodes have the same settings.' : 'No settings match.'}</div>
    if (view !== 'advanced' || search) return list(rows)
    const sectionOf = (s: Setting) => s.key.split('.')[0]
    return [...new Set(rows.map(sectionOf))].map((section) => {
      const own = rows.filter((s) => sectionOf(s) === section), changed = own.filter((s) => s.changed).length
      return <details key={section}><summary>{section} <small>{plural(own.length, 'setting')}{changed > 0 && `, ${changed} changed`}</small></summary>{list(own)}</details>
    })
  }
  return (
    <>
      <div class="filters">
        {hasRole('admin') && <Field label="Search all settings"><Input type="search" name="search" value={search} onInput={(e) => setQuery({ search: e.currentTarget.value })} /></Field>}
        {hasRole('operator') && <div class="actions"><ActionButton label="Reload configuration" run={reload} /></div>}
      </div>
      {reloaded && <ReloadResult result={reloaded} />}
      <ErrorMessage failure={failure} />
      <PartialNote missing={data?.missing} />
      {!hasRole('admin') && <p class="quiet">Viewing the settings requires the admin role.</p>}
      {data && (
        <div class="configuration">
          <Tabs label="Settings to show" current={view} items={tabs.map(([name, text]) => [name, text, href(['settings'], name === 'common' ? {} : { [name]: 'true', search })])} />
          {view === 'history' ? <History /> : settings()}
        </div>
      )}
    </>
  )
}

type DescribedSetting = Setting & { d?: Description }

function SettingRow({ s, nodes, isCommon }: { s: DescribedSetting; nodes: string[]; isCommon: boolean }) {
  const key = <span class="mono">{s.key.split(/(?<=[._])/).map((part) => <>{part}<wbr /></>)}</span>
  const value = Object.values(s.values)[0]
  return (
    <li>
      <div>
        <p>{isCommon ? <><b>{s.d!.label}</b> <span class="quiet">{key}</span></> : key}{s.changed && <> <small class="mark">changed</small></>}</p>
        {s.d && <small><SettingHelp d={s.d} /></small>}
      </div>
      <div class="mono">
        {s.differs
          ? nodes.map((node) => <div key={node} class={s.scope === 'node' ? undefined : 'warn'}><small>{node}</small> {s.values[node] ?? '(not set)'}</div>)
          : value && value !== '[]' ? value : <span class="quiet">not set</span>}
        {s.default && s.default !== '[]' && <small> default {s.default}</small>}
      </div>
      {s.read_only ? <small>{s.scope === 'node' ? 'node setting' : 'set by the file'}</small> : <ChangeButton label="Edit…">{({ items, version }, closed) => <SettingDialog s={{ ...(items.find((x) => x.key === s.key) ?? s), d: s.d }} version={version} closed={closed} />}</ChangeButton>}
    </li>
  )
}

/** The form that changes one setting. An empty value stands for the default. */
function SettingDialog({ s, ...dialog }: { s: DescribedSetting; version: number; closed: () => void }) {
  const { key, d } = s
  const current = Object.values(s.values)[0], old = s.changed ? current : ''
  const choices = d?.kind === 'true|false' ? ['true', 'false'] : d?.choices
  const usual = s.changed ? s.default : current
  const request = (form: FormData) => {
    const value = text(form, 'value')
    return value === old ? {} : value ? { set: { [key]: value } } : { unset: [key] }
  }
  return (
    <ChangeDialog {...dialog} title={`Edit ${key}`} request={request}>
      <Field label={d?.label ?? 'Value'} hint={d && <SettingHelp d={d} />}>
        {choices
          ? <select name="value"><option value="">Default{usual && ` (${usual})`}</option>{choices.map((c) => <option key={c} selected={c === old}>{c}</option>)}</select>
          : <Input name="value" defaultValue={old} placeholder={usual} />}
      </Field>
      {!choices && <small>Leave the value empty to use the default.</small>}
      {d && <details><summary>Reference</summary><p>{d.text} Accepted: {d.accepted}.</p></details>}
    </ChangeDialog>
  )
}

function History() {
  const { data, failure } = useData<Page<Version>>('config/history', 10)
  const restore = (v: Version) => v === data!.items[0] ? 'current' : (
    <ChangeButton label="Roll back…">
      {({ version }, closed) => (
        <ChangeDialog title={`Roll back to version ${v.version}`} version={version} request={() => ({ rollback: v.version })} closed={closed}>
          <p>Makes a new version with the settings, password file and ACL rules of this one.</p>
        </ChangeDialog>
      )}
    </ChangeButton>
  )
  if (failure && !data) return <ErrorMessage failure={failure} />
  return (
    <Table
      log label="History" rows={data?.items} id={(v) => v.version} empty="The settings have never been changed."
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
