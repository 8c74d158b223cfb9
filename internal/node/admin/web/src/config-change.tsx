// The dialogs that change the cluster settings. Each change is previewed before it is applied.
import type { ComponentChildren } from 'preact'
import { useState } from 'preact/hooks'
import { callApi, type Page, type Schema } from './client'
import { useData } from './data'
import { Damage, Dialog, type DialogProps, EditorButton, useVisible } from './dialog'
import { Field, Input, PartialNote, text } from './ui'

export type Change = Schema<'Change'>
export type Setting = Schema<'Setting'>
export type Description = Schema<'Description'>
export type Request = Schema<'ConfigChange'>
type Result = Schema<'ConfigResult'>

export const useDescriptions = () => useData<Page<Description>>('config/schema').data?.items ?? []

export function findDescription(all: Description[], key: string) {
  return all.find((d) => {
    const [prefix, suffix] = d.key.split('*')
    return suffix === undefined ? d.key === key : key.startsWith(prefix) && key.endsWith(suffix)
  })
}

export function Changes({ list }: { list: Change[] }) {
  const describe = (c: Change) => (c.action === 'change' && c.old === c.new ? `${c.new?.includes('<hidden>') ? 'the hidden part' : 'the content'} of ${c.new} changes` : c.action === 'change' ? `${c.old ?? '(unset)'} → ${c.new ?? '(unset)'}` : c.action === 'add' ? c.new ?? 'added' : 'removed')
  return <ul class="changes">{list.map((c) => <li key={c.key}><span class="mono">{c.key}: {describe(c)}</span>{c.restart && <small class="warn"> needs a restart</small>}{c.lines?.map((line, i) => <div key={i} class="mono quiet">{line}</div>)}</li>)}</ul>
}

export type Settings = Schema<'Settings'>

/** A button that loads the current cluster settings, and opens a ChangeDialog for them. */
export function ChangeButton({ children, ...button }: { label: string; main?: boolean; danger?: boolean; children: (settings: Settings, closed: () => void) => ComponentChildren }) {
  const lines = ({ items, version }: Settings) => [`version ${version}`, ...items.filter((s) => s.changed && s.scope === 'cluster').map((s) => `${s.key}: ${Object.values(s.values)[0]}`)]
  return <EditorButton {...button} load={() => callApi<Settings>('GET', 'config')} lines={lines}>{children}</EditorButton>
}

/**
 * A form for a change of the given version of the settings. The first submit previews it, and the second applies it.
 * An input event or a new revision discards the preview. The other properties are those of Dialog.
 */
export function ChangeDialog({ version, request, applied, revision, children, ...dialog }: Pick<DialogProps, 'title' | 'children' | 'wide' | 'actions' | 'explain'> & {
  version: number; request: (form: FormData) => Request; closed: () => void; applied?: () => void; revision?: string
}) {
  const [previewed, setPreviewed] = useState<{ result?: Result; revision?: string }>({})
  const preview = previewed.revision === revision ? previewed.result : undefined
  const setPreview = (result?: Result) => setPreviewed({ result, revision })
  const summary = useVisible<HTMLDivElement>(preview)
  const run = async (form: FormData) => {
    if (!preview) {
      setPreview(await callApi<Result>('POST', 'config', { ...request(form), version, dry_run: true }))
      return undefined
    }
    const change = { ...request(form), version, confirm: !!preview.losses, confirm_risks: true, comment: text(form, 'comment') }
    const result = await callApi<Result>('POST', 'config', change).finally(() => setPreview(undefined))
    applied?.()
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
          {preview.losses?.map((loss) => <Damage key={loss} text={`the change ${loss}`} />)}
          {preview.risks && <p class="warn">This {preview.risks.join(', and ')}.</p>}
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
