// The dialogs that change the cluster settings. Each change is previewed before it is applied.
import type { ComponentChildren } from 'preact'
import { useEffect, useRef, useState } from 'preact/hooks'
import { callApi, type Failure, type Page } from './client'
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
  items?: string[]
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
  label?: string
  help: string
  example?: string
  common?: boolean
}

export interface Request {
  set?: Record<string, string>
  lists?: Record<string, string[]>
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

/** The dialog of ChangeButton. An input event or a new revision discards the preview. The other properties are those of Dialog. */
export function ChangeDialog({ request, revision, children, ...dialog }: Pick<ChangeProps, 'title' | 'request' | 'children'> & {
  closed: () => void; revision?: string; wide?: boolean; actions?: ComponentChildren; explain?: (failure: Failure) => ComponentChildren
}) {
  const [previewed, setPreviewed] = useState<{ result?: Result; revision?: string }>({})
  const preview = previewed.revision === revision ? previewed.result : undefined
  const setPreview = (result?: Result) => setPreviewed({ result, revision })
  const summary = useRef<HTMLDivElement>(null)
  useEffect(() => { summary.current?.scrollIntoView({ block: 'nearest' }) }, [preview])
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
    <Dialog {...dialog} verb={preview ? 'Apply' : 'Preview'} danger={!!(preview?.losses ?? preview?.risks)} typed={preview?.losses && 'apply'} run={run}>
      <div class="stack" onInput={() => setPreview(undefined)}>{children}</div>
      {preview && (
        <div ref={summary} class="stack" role="status">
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

/** One line of help for a setting. It has an example if the input's placeholder shows the default instead. */
export const SettingHelp = ({ d }: { d: Description }) => <>{d.help}{d.example && d.default && <> Example: <code>{d.example}</code></>}</>
