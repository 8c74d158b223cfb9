// The form that adds or edits a connector. Its fields come from the configuration schema.
import { useLayoutEffect, useRef, useState } from 'preact/hooks'
import { callApi, Failure, type Page, pathOf, type Schema } from './client'
import { ChangeButton, ChangeDialog, type Request, type Setting, SettingHelp, type Settings } from './config-change'
import { useData } from './data'
import { Conflict, Dialog, useVisible } from './dialog'
import { sentence } from './format'
import { href } from './route'
import { Field, Input } from './ui'

type FormField = Schema<'FormField'>
type Form = Schema<'ConnectorForm'>

/** An item of a list: its two parts, or its whole text. */
type Row = string[]

type Values = Record<string, string | Row[]>

/** The settings of an existing connector, by their keys relative to it. */
type Stored = Record<string, Setting | undefined>

const valueOf = (s?: Setting) => (s?.changed ? Object.values(s.values)[0] : '')

const schemeOf = (url: string) => url.split('://')[0].toLowerCase()

const isMapping = (item: string) => /^\{.*\bfrom"?:/.test(item)

function toRow(f: FormField, item: string): Row {
  if (!f.separator || isMapping(item)) return [item]
  const [first, ...rest] = item.split(f.separator.trim())
  return [first.trim(), rest.join(f.separator.trim()).trim()]
}

const emptyRow = (f: FormField): Row => (f.separator ? ['', ''] : [''])

/** Returns a field's value as the API takes it, without empty rows. */
function encode(f: FormField, value: string | Row[]): string | string[] {
  if (typeof value === 'string') return value.trim()
  return value.map((row) => row.map((part) => part.trim())).filter((row) => row.some(Boolean)).map((row) => (row[1] ? [row[0].replace(/:$/, ''), row[1]].join(f.separator) : row[0]))
}

function initialValues(form: Form, stored?: Stored): Values {
  const rows = (f: FormField) => (stored ? (stored[f.key]?.items ?? []).map((item) => toRow(f, item)) : f.key === 'out' ? [emptyRow(f)] : [])
  return Object.fromEntries(form.fields.map((f) => [f.key, f.kind === 'list' ? rows(f) : valueOf(stored?.[f.key])]))
}

/** Returns the request for the fields that differ from the stored settings. */
function requestOf(form: Form, prefix: string, values: Values, stored?: Stored): Request {
  const request = { set: {} as Record<string, string>, lists: {} as Record<string, string[]>, unset: [] as string[] }
  const old = initialValues(form, stored)
  for (const [key, value] of Object.entries(stored ? {} : form.fixed ?? {})) request.set[prefix + key] = value
  for (const f of form.fields) {
    const value = encode(f, values[f.key])
    if (JSON.stringify(value) === JSON.stringify(encode(f, old[f.key]))) continue
    if (value.length === 0) request.unset.push(prefix + f.key)
    else if (typeof value === 'string') request.set[prefix + f.key] = value
    else request.lists[prefix + f.key] = value
  }
  return request
}

/** The buttons that edit or remove the named connector, whose address is to. Without a name, the button that adds one. */
export function ConnectorButtons({ name, to = '' }: { name?: string; to?: string }) {
  const forms = useData<Page<Form>>('config/connector-forms').data?.items
  const current = useData<Settings>(name && 'config').data
  if (!forms) return null
  if (!name) return <ChangeButton label="New connector" main>{(settings, closed) => <NewConnector forms={forms} settings={settings} closed={closed} />}</ChangeButton>
  const prefix = `connectors.${name}.`
  const storedIn = ({ items }: Settings): Stored => Object.fromEntries(items.filter((s) => s.key.startsWith(prefix)).map((s) => [s.key.slice(prefix.length), s]))
  const formOf = (stored: Stored) => {
    const scheme = schemeOf(valueOf(stored.url).includes('://') ? valueOf(stored.url) : to) // the URL may be a reference
    return stored.url && forms.findLast((f) => f.schemes.includes(scheme) && (!f.fixed?.format || f.fixed.format === valueOf(stored.format)))
  }
  const edit = (settings: Settings, closed: () => void) => {
    const stored = storedIn(settings), form = formOf(stored)
    if (!form) return <Dialog title={`Edit connector ${name}`} closed={closed}><p>This connector no longer exists.</p></Dialog>
    // Pause and Resume do not change the setting, so its field would disagree with the connector's state.
    return <ConnectorDialog form={{ ...form, fields: form.fields.filter((f) => f.key !== 'paused' || stored.paused?.changed) }} existing={name} stored={stored} version={settings.version} closed={closed} />
  }
  const remove = ({ version }: Settings, closed: () => void) => (
    <ChangeDialog title={`Remove connector ${name}`} version={version} request={() => ({ unset: ['connectors.' + name] })} closed={closed} applied={() => { location.hash = href(['connectors']) }}>
      <p>The connector stops, and its queue stops capturing messages. The backlog stays in the queue.</p>
    </ChangeDialog>
  )
  const stored = current && storedIn(current)
  return (
    <>
      {stored && formOf(stored) && <ChangeButton label="Edit…">{edit}</ChangeButton>}
      {stored && !Object.values(stored).some((s) => s?.read_only) && <ChangeButton label="Remove…" danger>{remove}</ChangeButton>}
    </>
  )
}

function NewConnector({ forms, settings, closed }: { forms: Form[]; settings: Settings; closed: () => void }) {
  const [chosen, choose] = useState<Form>()
  const exists = (name: string) => settings.items.some((s) => s.key === `connectors.${name}.url`)
  return chosen ? <ConnectorDialog form={chosen} exists={exists} version={settings.version} back={() => choose(undefined)} closed={closed} /> : <KindDialog forms={forms} choose={choose} closed={closed} />
}

function KindDialog({ forms, choose, closed }: { forms: Form[]; choose: (form: Form) => void; closed: () => void }) {
  return (
    <Dialog title="New connector" wide closed={closed}>
      <div class="kinds">{forms.map((f) => <button type="button" key={f.name} value={f.name} onClick={() => choose(f)}><b>{f.label}</b><small>{f.help}</small></button>)}</div>
    </Dialog>
  )
}

type TestResult = Schema<'DraftResult'>

function ConnectorDialog({ form, existing, stored, version, exists, back, closed }: {
  form: Form; existing?: string; stored?: Stored; version: number; exists?: (name: string) => boolean; back?: () => void; closed: () => void
}) {
  const [submitted, setSubmitted] = useState<string>()
  const [name, setName] = useState(existing ?? '')
  const [values, setValues] = useState(() => initialValues(form, stored))
  const [test, setTest] = useState<{ draft: string; outcome?: TestResult | Failure }>()
  const prefix = `connectors.${name}.`
  const change = requestOf(form, prefix, values, stored)
  const draft = JSON.stringify(change)
  const request = () => {
    if (exists?.(name)) throw new Failure(`A connector named ${name} already exists. Choose another name.`, 409)
    const url = change.set?.[prefix + 'url']
    if (url?.includes('://') && !form.schemes.includes(schemeOf(url))) throw new Failure(`This kind of connector needs a URL that starts with ${form.schemes.map((s) => s + '://').join(' or ')}`, 400)
    return change
  }
  const runTest = async (e: MouseEvent) => {
    if (!(e.currentTarget as HTMLButtonElement).form!.reportValidity()) return
    setTest({ draft })
    setSubmitted(undefined)
    const send = async () => callApi<TestResult>('POST', pathOf('connectors', name, 'try-draft'), { ...request(), version, confirm_risks: true })
    const outcome = await send().catch((failure: Failure) => failure)
    setTest((latest) => (latest?.draft === draft ? { draft, outcome } : latest))
  }
  const current = test?.draft === draft ? test : undefined // an edit makes a result obsolete
  const field = (f: FormField) => <ConnectorField key={f.key} f={f} value={values[f.key]} fromFile={stored?.[f.key]?.read_only} set={(value) => setValues((old) => ({ ...old, [f.key]: value }))} />
  const advanced = form.fields.filter((f) => !f.essential)
  const changed = advanced.filter((f) => encode(f, values[f.key]).length > 0).length
  const redirectsSecrets = change.set?.[prefix + 'url'] && ['password_file', 'secret_file', 'headers', 'header_files'].some((key) => stored?.[key]?.changed && values[key]?.length)
  const explain = (failure: Failure) => (failure.code === 'conflict' ? <Conflict failure={failure} /> : <Problems text={failure.message} prefix={prefix} form={form} />)
  const isEmpty = !name && JSON.stringify(values) === JSON.stringify(initialValues(form))
  return (
    <ChangeDialog
      title={existing ? `Edit connector ${existing}` : `New connector: ${form.label}`} wide version={version} revision={draft} closed={closed}
      request={() => { setSubmitted(draft); return request() }} explain={(failure) => submitted === draft && explain(failure)}
      actions={<button type="button" disabled={current && !current.outcome} onClick={(e) => void runTest(e)}>Test connection</button>}
    >
      <p class="quiet">{form.help} {back && isEmpty && <button type="button" class="link" onClick={back}>Change kind</button>}</p>
      {!existing && (
        <Field label="Name" hint="Lowercase letters, digits, - and _.">
          <Input name="connector" required autofocus pattern="[a-z0-9_\-]{1,64}" placeholder="cloud" value={name} onInput={(e) => setName(e.currentTarget.value)} />
        </Field>
      )}
      {form.fields.filter((f) => f.essential).map(field)}
      <details>
        <summary>Advanced{changed > 0 && <small> {changed} changed</small>}</summary>
        <div class="stack">{advanced.map(field)}</div>
      </details>
      {redirectsSecrets && <p class="warn">Testing or applying this change sends the connector's stored credentials to the new URL.</p>}
      {current && (current.outcome instanceof Failure ? submitted !== draft && explain(current.outcome) : <TestOutcome result={current.outcome} />)}
    </ChangeDialog>
  )
}

function TestOutcome({ result }: { result?: TestResult }) {
  const ref = useVisible<HTMLParagraphElement>(result)
  if (!result) return <p ref={ref} class="outcome" role="status">Connecting…</p>
  return (
    <p ref={ref} class={result.succeeded ? 'outcome passed' : 'outcome failed'} role="status">
      <b>Connection test {result.succeeded ? 'succeeded' : 'failed'}{result.node && ` on node ${result.node}`}.</b> {sentence(result.text)}
    </p>
  )
}

/** Shows a refused change with the labels of the form. For a refusal by node.allowed_*, it shows the lines to add. */
function Problems({ text, prefix, form }: { text: string; prefix: string; form: Form }) {
  const ref = useVisible<HTMLDivElement>(text)
  const needed: Record<string, Set<string>> = {}
  const lines = text.split('\n').map((line) => {
    const refusal = /does not allow the \w+ (.+); add it to node\.(allowed_\w+)/.exec(line)
    if (refusal) (needed[refusal[2]] ??= new Set()).add(JSON.stringify(refusal[1]))
    const f = form.fields.find((f) => [':', '['].some((next) => line.includes(prefix + f.key + next)))
    const labeled = f ? line.replace(prefix + f.key, f.label!).replace(/\[(\d+)\]/, (_, at) => `, row ${Number(at) + 1}`) : line
    return sentence(refusal ? labeled.split('; add it to')[0] : labeled)
  })
  const keys = Object.keys(needed)
  return (
    <div ref={ref} class="outcome failed" role="alert">
      {lines.map((line) => <p key={line}>{line}</p>)}
      {keys.length > 0 && (
        <>
          <p>Add this to <code>{keys.map((key) => 'node.' + key).join(', ')}</code> in the configuration file of every node, and try again. No restart is needed.</p>
          <pre>node:{keys.map((key) => `\n  ${key}: [${[...needed[key]].join(', ')}]`)}</pre>
        </>
      )}
    </div>
  )
}

const fileNote = "Set by the node's configuration file. Change it there."

function ConnectorField({ f, value, fromFile, set }: { f: FormField; value: string | Row[]; fromFile?: boolean; set: (value: string | Row[]) => void }) {
  if (typeof value !== 'string') return <Rows f={f} rows={value} disabled={fromFile} set={set} />
  const hint = fromFile ? fileNote : value.includes('<hidden>') ? `The secret part is hidden. To change the URL, enter all of it${value.includes('<hidden>@') ? ', with USER:PASSWORD in place of <hidden>' : ''}.` : <SettingHelp d={f} />
  const shown = value || (f.default ?? '')
  const pick = (choice: string) => set(choice === f.default ? '' : choice)
  if (f.kind === 'true|false') {
    return (
      <label class="option">
        <input type="checkbox" name={f.key} disabled={fromFile} checked={shown === 'true'} onChange={(e) => pick(String(e.currentTarget.checked))} />
        <span>{f.label}<small>{hint}</small></span>
      </label>
    )
  }
  return (
    <Field label={f.label} hint={hint}>
      {f.choices
        ? <select name={f.key} disabled={fromFile} value={shown} onChange={(e) => pick(e.currentTarget.value)}>{!f.default && <option value="">Default</option>}{f.choices.map((c) => <option key={c}>{c}</option>)}</select>
        : <Input name={f.key} disabled={fromFile} required={f.key === 'url'} placeholder={f.default || f.example} value={value} onInput={(e) => set(e.currentTarget.value)} />}
    </Field>
  )
}

const mappingExample = '{from: sensors/+, where: payload.alarm == true}'

/** The inputs for a list, with one row for each item. */
function Rows({ f, rows, disabled, set }: { f: FormField; rows: Row[]; disabled?: boolean; set: (rows: Row[]) => void }) {
  const box = useRef<HTMLFieldSetElement>(null)
  const noun = /^(in|out)$/.test(f.key) ? 'route' : f.separator ? 'header' : 'topic filter'
  const added = useRef(false)
  const add = (row: Row) => {
    added.current = true
    set([...rows, row])
  }
  useLayoutEffect(() => {
    if (added.current) box.current!.querySelector<HTMLElement>(`[name=${f.key}-${rows.length - 1}-0]`)?.focus()
    added.current = false
  }, [rows.length])
  const input = (row: Row, i: number, j: number) => {
    const example = row.length > 1 ? toRow(f, f.example!)[j] : f.separator ? mappingExample : f.example
    const props = { name: `${f.key}-${i}-${j}`, placeholder: example, value: row[j], onInput: (e: Event) => set(rows.with(i, row.with(j, (e.currentTarget as HTMLInputElement).value))) }
    const label = `${row.length > 1 ? f.parts![j] : f.label}, row ${i + 1}`
    return row.length === 1 && noun === 'route' ? <textarea key={j} aria-label={label} rows={2} spellcheck={false} {...props} /> : <Input key={j} aria-label={label} {...props} />
  }
  return (
    <fieldset ref={box} class="rows" name={f.key} disabled={disabled}>
      <legend>{f.label}</legend>
      <small>{disabled ? fileNote : f.help}</small>
      {rows.some((row) => row.length > 1) && <div aria-hidden="true">{f.parts!.map((part) => <small key={part}>{part}</small>)}</div>}
      {rows.map((row, i) => (
        <div key={i}>
          {row.map((_, j) => input(row, i, j))}
          <button type="button" aria-label={`Remove ${noun} ${i + 1}`} title="Remove" onClick={() => set(rows.toSpliced(i, 1))}>×</button>
        </div>
      ))}
      {!disabled && (
        <p class="actions">
          <button type="button" class="link" onClick={() => add(emptyRow(f))}>Add {noun}</button>
          {f.key === 'out' && f.separator && <button type="button" class="link" onClick={() => add([''])}>Add route with a transformation</button>}
        </p>
      )}
    </fieldset>
  )
}
