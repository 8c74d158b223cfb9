// A preview of the rows that a connector's routes produce from the message history.
import { useRef, useState } from 'preact/hooks'
import { callApi, type Schema } from './client'
import { count } from './format'
import { ActionButton, ErrorMessage, Field, Section, Table, Time, useAction } from './ui'

type RoutePreview = Schema<'RoutePreview'>

const shownRows = 10

export function Preview({ path, yaml }: { path: string; yaml: string }) {
  const editor = useRef<HTMLTextAreaElement>(null)
  const [routes, setRoutes] = useState<RoutePreview[]>([])
  const { busy, failure, act } = useAction()
  const run = async () => {
    setRoutes([])
    setRoutes((await callApi<{ routes: RoutePreview[] }>('POST', path + '/preview', { routes: editor.current!.value })).routes)
    return 'Preview updated.'
  }
  const copy = async () => {
    try {
      const routes = editor.current!.value
      await navigator.clipboard.writeText(/^out:/m.test(routes) ? routes : 'out:\n' + routes.replace(/^(?=.)/gm, '  '))
      return 'YAML copied.'
    } catch {
      editor.current!.select()
      return 'Clipboard unavailable: the YAML is selected for you to copy.'
    }
  }
  return (
    <Section title="Preview"><div class="preview">
      <Field label="Outbound routes" hint="The preview applies these routes to recent messages in the history, and writes nothing. To keep a change, copy it into the configuration file.">
        <textarea ref={editor} name="routes" rows={Math.min(yaml.split('\n').length + 1, 20)} defaultValue={yaml} spellcheck={false} />
      </Field>
      <p><button type="button" disabled={busy} onClick={() => void act(run)}>Run preview</button> <ActionButton label="Copy YAML" run={copy} /></p>
      <ErrorMessage failure={failure} />
      {routes.map((r, i) => <RouteResult key={i} r={r} number={i + 1} />)}
    </div></Section>
  )
}

const Value = ({ v }: { v: unknown }) => (v === null ? <span class="zero">NULL</span> : <span class="mono">{(typeof v === 'string' ? v : JSON.stringify(v)).slice(0, 200)}</span>)

function RouteResult({ r, number }: { r: RoutePreview; number: number }) {
  const rows = r.rows.slice(0, shownRows), errors = r.errors.slice(0, shownRows)
  type Row = RoutePreview['rows'][number]
  const values = rows[0]?.line
    ? [{ head: 'Line', cell: (row: Row) => <span class="mono">{row.line}</span> }]
    : (r.columns ?? []).map((head, i) => ({ head, cell: (row: Row) => <Value v={row.values[i]} /> }))
  return (
    <>
      <p><strong class="mono">{r.from} → {r.to}</strong>: {count(r.messages)} examined, {count(r.filtered)} filtered out, {count(r.errors.length)} failed.</p>
      <Table
        label={`Rows of route ${number}`} rows={rows} id={(row) => rows.indexOf(row)} columns={[{ head: 'Message topic', cell: (row) => row.topic }, ...values]}
        empty={r.messages ? 'The route produces no rows.' : 'The history has no message for this filter.'}
      />
      {errors.length > 0 && (
        <Table
          label={`Errors of route ${number}`} rows={errors} id={(e) => errors.indexOf(e)} empty="" log
          columns={[{ head: 'Time', cell: (e) => <Time at={e.time} /> }, { head: 'Message topic', cell: (e) => e.topic }, { head: 'Error', cell: (e) => <span class="bad">{e.error}</span> }]}
        />
      )}
      {r.create_table && <pre>{r.create_table}</pre>}
    </>
  )
}
