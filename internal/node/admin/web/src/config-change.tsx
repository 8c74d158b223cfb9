// The dialogs that change the cluster settings. Each change is previewed before it is applied.
import type { ComponentChildren } from 'preact'
import { useState } from 'preact/hooks'
import { callApi, type Page } from './client'
import { useData } from './data'
import { Dialog, Field, Input, PartialNote, text } from './ui'

export interface Change {
  key: string
  action: 'add' | 'change' | 'remove'
  old?: string
  new?: string
  restart?: boolean
  lines?: string[]
}

export interface Setting {
  key: string
  values: Record<string, string>
  differs: boolean
  changed: boolean
  default?: string
  scope: 'cluster' | 'node'
  read_only: boolean
}

export interface Description {
  key: string // a * stands for the name of an entry
  kind: string
  choices?: string[]
  accepted: string
  default?: string
  text: string
}

interface Request {
  set?: Record<string, string>
  unset?: string[]
  rollback?: number
}

interface Result {
  previous: number
  version: number
  changes: Change[]
  losses?: string[]
  risks?: string[]
  warnings?: string[]
  missing?: string[]
  nodes?: { node: string; restart_required?: string[]; error?: string }[]
}

export const useDescriptions = () => useData<Page<Description>>('config/schema').data?.items ?? []

export function findDescription(all: Description[], key: string) {
  return all.find((d) => {
    const [prefix, suffix] = d.key.split('*')
    return suffix === undefined ? d.key === key : key.startsWith(prefix) && key.endsWith(suffix)
  })
}

export function Changes({ list }: { list: Change[] }) {
  const describe = (c: Change) => (c.action === 'change' ? `${c.old ?? '(unset)'} → ${c.new ?? '(unset)'}` : c.action === 'add' ? c.new ?? 'added' : 'removed')
  return <ul class="changes">{list.map((c) => <li key={c.key}><span class="mono">{c.key}: {describe(c)}</span>{c.restart && <small class="warn"> needs a restart</small>}{c.lines?.map((line, i) => <div key={i} class="mono quiet">{line}</div>)}</li>)}</ul>
}

type ChangeProps = { label: string; title: string; main?: boolean; danger?: boolean; request: (form: FormData) => Request; children?: ComponentChildren }

/** A button that opens a form for a change. The first submit previews it, and the second applies it. */
export function ChangeButton({ label, main, danger, ...dialog }: ChangeProps) {
  const [open, setOpen] = useState(false)
  return (
    <>
      <button type="button" class={main ? 'main' : danger ? 'destructive' : undefined} onClick={() => setOpen(true)}>{label}</button>
      {open && <ChangeDialog {...dialog} closed={() => setOpen(false)} />}
    </>
  )
}

function ChangeDialog({ title, request, closed, children }: Omit<ChangeProps, 'label'> & { closed: () => void }) {
  const [preview, setPreview] = useState<Result>()
  const run = async (form: FormData) => {
    if (!preview) {
      setPreview(await callApi<Result>('POST', 'config', { ...request(form), dry_run: true }))
      return undefined
    }
    const change = { ...request(form), version: preview.previous, confirm: !!preview.losses, confirm_risks: true, comment: text(form, 'comment') }
    const result = await callApi<Result>('POST', 'config', change).finally(() => setPreview(undefined))
    const failed = result.nodes?.find((n) => n.error)
    if (failed) return `Version ${result.version} is not in effect on ${failed.node}: ${failed.error}`
    return result.version === result.previous ? 'No changes to apply.' : `Version ${result.version} applied.`
  }
  return (
    <Dialog title={title} verb={preview ? 'Apply' : 'Preview'} danger={!!(preview?.losses ?? preview?.risks)} typed={preview?.losses && 'apply'} run={run} closed={closed}>
      <div onInput={() => setPreview(undefined)}>{children}</div>
      {preview && (
        <div role="status">
          {preview.changes.length > 0 ? <Changes list={preview.changes} /> : <p>No setting changes.</p>}
          {preview.losses?.map((loss) => <p key={loss} class="trouble">This change {loss}.</p>)}
          {preview.risks && <p class="warn">This change {preview.risks.join(', and ')}.</p>}
          {preview.warnings?.map((warning) => <p key={warning} class="warn">{warning}.</p>)}
          <PartialNote missing={preview.missing} />
          <Field label="Note for the history"><Input name="comment" maxLength={200} /></Field>
        </div>
      )}
    </Dialog>
  )
}

/** The input for one setting. An empty one stands for the default. */
export function SettingField({ name, value, description: d, required }: { name: string; value: string; description?: Description; required?: boolean }) {
  const choices = d?.kind === 'true|false' ? ['true', 'false'] : d?.choices
  return (
    <Field label={name} hint={d && `${d.text} Accepted: ${d.accepted}.`}>
      {choices
        ? <select name={name}>{[...(choices.includes(value) ? [] : [value]), ...choices].map((c) => <option key={c} selected={c === value}>{c}</option>)}</select>
        : <Input name={name} defaultValue={value} placeholder={d?.default} required={required} />}
    </Field>
  )
}

/** Returns the request for the fields that differ from their old values, which are keyed by field name. prefix completes a name to a key. */
export function requestOf(form: FormData, old: Record<string, string>, prefix = ''): Request {
  const changed = Object.keys(old).filter((name) => text(form, name) !== old[name])
  return {
    set: Object.fromEntries(changed.filter((name) => text(form, name)).map((name) => [prefix + name, text(form, name)])),
    unset: changed.filter((name) => !text(form, name)).map((name) => prefix + name),
  }
}

/** The buttons that change or remove the named connector. Without a name, the button that adds one. */
export function ConnectorButtons({ name }: { name?: string }) {
  const descriptions = useDescriptions().filter((d) => d.key.startsWith('connectors.*.'))
  const { data } = useData<{ items: Setting[] }>(name && 'config')
  const own = data?.items.filter((s) => s.key.startsWith(`connectors.${name}.`)) ?? []
  if (descriptions.length === 0 || (name && !data)) return null
  const nameOf = (key: string) => key.split('.').slice(2).join('.')
  const editable = descriptions.filter((d) => !own.some((s) => s.read_only && nameOf(s.key) === nameOf(d.key)))
  const valueOf = (field: string) => own.filter((s) => s.changed && nameOf(s.key) === field).map((s) => Object.values(s.values)[0])[0] ?? ''
  const old = Object.fromEntries(editable.map((d) => [nameOf(d.key), valueOf(nameOf(d.key))]))
  const fields = <div class="settings">{editable.map((d) => <SettingField key={d.key} name={nameOf(d.key)} value={old[nameOf(d.key)]} description={d} />)}</div>
  if (!name) {
    return (
      <ChangeButton label="New connector" title="New connector" main request={(form) => requestOf(form, old, `connectors.${text(form, 'connector')}.`)}>
        <Field label="Name"><Input name="connector" required /></Field>
        {fields}
      </ChangeButton>
    )
  }
  return (
    <>
      <ChangeButton label="Edit…" title={`Edit connector ${name}`} request={(form) => requestOf(form, old, `connectors.${name}.`)}>{fields}</ChangeButton>
      {editable.length === descriptions.length && (
        <ChangeButton label="Remove…" title={`Remove connector ${name}`} danger request={() => ({ unset: ['connectors.' + name] })}>
          <p>The connector stops, and its queue stops capturing messages. The backlog stays in the queue.</p>
        </ChangeButton>
      )}
    </>
  )
}
