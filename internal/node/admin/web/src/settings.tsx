// The settings of a queue and the form that edits them.
import { callApi, pathOf, withQuery } from './client'
import { useData } from './data'
import { Dialog, EditorButton } from './dialog'
import { useHasRole } from './me'
import type { Queue } from './queues'
import { Field, Input, Table, text } from './ui'

type Value = string | number | boolean | string[]

/** The description of a setting in the API's OpenAPI document. */
interface Property {
  type: 'string' | 'integer' | 'boolean' | 'array'
  description: string
}

interface OpenApiDocument {
  components: { schemas: { NewQueue: { properties: { settings: { properties: Record<string, Property> } } } } }
}

const choices: Record<string, string[]> = {
  overflow: ['reject', 'drop_oldest', 'auto'],
  dispatch: ['shared', 'key_ordered'],
  retention: ['work', 'log'],
  replica_sync: ['quorum', 'all', 'leader'],
}

const show = (v: Value) => (Array.isArray(v) ? v.join(', ') || '–' : typeof v === 'boolean' ? (v ? 'yes' : 'no') : String(v))

function settingsOf(q: Queue): [string, Value][] {
  const { max_bytes_auto: isAuto, paused: _, ...given } = q.settings ?? {}
  return Object.entries({ ...given, max_bytes: isAuto ? 'auto' : given.max_bytes! })
}

export function Settings({ q }: { q: Queue }) {
  const hasRole = useHasRole()
  const properties = useData<OpenApiDocument>('openapi.json').data?.components.schemas.NewQueue.properties.settings.properties
  return (
    <>
      {hasRole('admin') && properties && (
        <div class="actions bar">
          <EditorButton label="Edit…" main load={() => callApi<Queue>('GET', pathOf('queues', q.name))} lines={(q) => [...settingsOf(q), ['paused', q.paused] as const].map(([key, v]) => `${key}: ${show(v)}`)}>
            {(q, closed) => <SettingsDialog q={q} properties={properties} closed={closed} />}
          </EditorButton>
        </div>
      )}
      <Table
        label="Settings" rows={settingsOf(q)} id={([key]) => key} empty="No settings."
        columns={[
          { head: 'Setting', cell: ([key]) => key },
          { head: 'Value', cell: ([, v]) => <b class="whole">{show(v)}</b> },
          { head: 'Description', wide: true, cell: ([key]) => <span class="quiet">{properties?.[key]?.description}</span> },
        ]}
      />
    </>
  )
}

function SettingsDialog({ q, properties, closed }: { q: Queue; properties: Record<string, Property>; closed: () => void }) {
  const settings = settingsOf(q).filter(([key]) => key !== 'partitions')
  const read = (form: FormData, key: string): Value => {
    const given = text(form, key)
    switch (properties[key].type) {
      case 'boolean': return given === 'yes'
      case 'array': return given.split('\n').map((s) => s.trim()).filter(Boolean)
      case 'integer': return /^\d+$/.test(given) ? Number(given) : given // a size may have a unit, or be auto
      default: return given
    }
  }
  const input = (key: string, v: Value) => {
    const words = properties[key].type === 'boolean' ? ['yes', 'no'] : choices[key]
    if (words) return <select name={key}>{words.map((w) => <option key={w} selected={w === show(v)}>{w}</option>)}</select>
    return Array.isArray(v) ? <textarea name={key} placeholder="one on each line" spellcheck={false} defaultValue={v.join('\n')} /> : <Input name={key} defaultValue={String(v)} />
  }
  return (
    <Dialog
      title={`Edit settings of ${q.name}`} verb="Save" wide closed={closed}
      run={async (form, { confirm }) => {
        const changed = settings.flatMap(([key, old]) => (show(read(form, key)) === show(old) ? [] : [[key, read(form, key)]]))
        if (changed.length === 0) return 'No changes to save.'
        await callApi('PATCH', withQuery(pathOf('queues', q.name), { version: q.version, confirm }), Object.fromEntries(changed))
        return `Saved: ${changed.map(([key]) => key).join(', ')}.`
      }}
    >
      <small>Enter durations such as 90s or 2h30m, and sizes such as 10MiB. For a declared queue, this makes a new version of the cluster settings.</small>
      <div class="settings">{settings.map(([key, v]) => <Field label={key} hint={properties[key].description} key={key}>{input(key, v)}</Field>)}</div>
    </Dialog>
  )
}
