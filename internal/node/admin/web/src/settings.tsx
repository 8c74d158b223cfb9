// The settings of a queue and the form that edits them.
import { callApi, pathOf } from './client'
import { useData } from './data'
import { useHasRole } from './me'
import type { Queue } from './queues'
import { DialogButton, Field, Input, Table } from './ui'

type Value = string | number | boolean | string[]

const choices: Record<string, string[]> = {
  overflow: ['reject', 'drop_oldest', 'auto'],
  dispatch: ['shared', 'key_ordered'],
  retention: ['work', 'log'],
  replica_sync: ['quorum', 'all', 'leader'],
}

const show = (v: Value) => (Array.isArray(v) ? v.join(', ') || '–' : typeof v === 'boolean' ? (v ? 'yes' : 'no') : String(v))

interface OpenApiDocument {
  components: { schemas: { NewQueue: { properties: { settings: { properties: Record<string, { description: string }> } } } } }
}

export function Settings({ q }: { q: Queue }) {
  const hasRole = useHasRole()
  const { data: api } = useData<OpenApiDocument>('openapi.json') // provides the description of each setting
  const describe = (key: string) => api?.components.schemas.NewQueue.properties.settings.properties[key]?.description
  const { max_bytes_auto: isAuto, ...given } = q.settings ?? {}
  // The size is edited as text, because it may be auto.
  const settings = Object.entries<Value>({ ...given, max_bytes: isAuto ? 'auto' : String(given.max_bytes) }).filter(([key]) => key !== 'paused')
  const change = settings.filter(([key]) => key !== 'partitions')
  return (
    <>
      {hasRole('admin') && (
        <div class="actions bar">
          <DialogButton
            label="Edit…" title={`Edit settings of ${q.name}`} verb="Save" main
            run={async (form) => {
              const changed = change.flatMap(([key, old]) => {
                const now = parse(String(form.get(key) ?? ''), old)
                return show(now) === show(old) ? [] : [[key, now]]
              })
              if (changed.length === 0) return 'No changes to save.'
              await callApi('PATCH', pathOf('queues', q.name), Object.fromEntries(changed))
              return `Saved: ${changed.map(([key]) => key).join(', ')}.`
            }}
          >
            <div class="settings">
              {change.map(([key, v]) => (
                <Field label={key} hint={describe(key)} key={key}>
                  {choices[key]
                    ? <select name={key}>{choices[key].map((w) => <option key={w} selected={w === v}>{w}</option>)}</select>
                    : <Input name={key} inputMode={typeof v === 'number' ? 'numeric' : 'text'} pattern={typeof v === 'number' ? '[0-9]+' : undefined} defaultValue={Array.isArray(v) ? v.join(', ') : String(v)} />}
                </Field>
              ))}
            </div>
            <small>Enter durations such as 90s or 2h30m, and sizes in bytes. For a declared queue, this makes a new version of the cluster settings.</small>
          </DialogButton>
        </div>
      )}
      <Table
        label="Settings" rows={settings} id={([key]) => key} empty="No settings."
        columns={[
          { head: 'Setting', cell: ([key]) => key },
          { head: 'Value', cell: ([, v]) => <b class="whole">{show(v)}</b> },
          { head: 'Description', wide: true, cell: ([key]) => <span class="quiet">{describe(key)}</span> },
        ]}
      />
    </>
  )
}

function parse(text: string, old: Value): Value {
  if (Array.isArray(old)) return text.split(',').map((s) => s.trim()).filter(Boolean)
  return typeof old === 'number' ? Number(text) : text
}
