// An MQTT test client in the browser: connect, subscribe, publish and view the broker's responses.
import { useEffect, useRef, useState } from 'preact/hooks'
import { useData } from './data'
import { count } from './format'
import { Connection, type Message, type QoS, type Version } from './mqtt'
import type { Listener, Overview } from './overview'
import { ErrorMessage, Field, Input, Section, Table, text, Time } from './ui'

interface Entry {
  n: number
  at: string
  text?: string // status text, for entries that are not messages
  message?: Message
}

const maxEntries = 200 // maximum number of log entries shown

/** Returns the WebSocket URL of a listener, built from the dashboard's host name and the listener's port. */
function address(l: Listener): string {
  const port = l.address.slice(l.address.lastIndexOf(':') + 1)
  return `${l.type}://${location.hostname}:${port}${l.path ?? '/mqtt'}`
}

export function TryIt() {
  const { data: o, failure } = useData<Overview>('overview', 2)
  const listeners = o?.listeners.filter((l) => l.type === 'ws' || l.type === 'wss') ?? []
  return (
    <>
      <ErrorMessage failure={failure} />
      {o && listeners.length === 0 && (
        <div class="empty">
          The test client requires a WebSocket listener, and this node has none. Start the node with <code>millrace serve --ws :8083</code>, or add a listener to the configuration file:
          <pre>{'listeners:\n  ws:\n    type: ws'}</pre>
        </div>
      )}
      {listeners.length > 0 && <Client listeners={listeners} />}
    </>
  )
}

function Client({ listeners }: { listeners: Listener[] }) {
  const connection = useRef<Connection>(undefined)
  const [state, setState] = useState<'off' | 'wanted' | 'on'>('off')
  const [log, setLog] = useState<Entry[]>([])
  const [suggestedId] = useState(() => 'page-' + Math.random().toString(36).slice(2, 8))
  const n = useRef(0)
  const add = (e: Partial<Entry>) => setLog((old) => [{ n: n.current++, at: new Date().toISOString(), ...e }, ...old].slice(0, maxEntries))
  useEffect(() => () => connection.current?.close(), [])
  const connect = (form: FormData) => {
    setState('wanted')
    connection.current = new Connection(
      { url: text(form, 'url'), version: Number(text(form, 'version')) as Version, id: text(form, 'id'), user: text(form, 'user'), password: String(form.get('password') ?? '') },
      { note: (text) => add({ text }), message: (message) => add({ message }), open: () => setState('on'), closed: (text) => { connection.current = undefined; setState('off'); add({ text }) } },
    )
  }
  return (
    <>
      <form class="filters" onSubmit={(e) => { e.preventDefault(); connect(new FormData(e.currentTarget)) }}>
        <Field label="Listener"><select name="url" disabled={state !== 'off'}>{listeners.map((l) => <option key={l.name} value={address(l)}>{address(l)}</option>)}</select></Field>
        <Field label="Version"><select name="version" disabled={state !== 'off'}><option value="5">MQTT 5.0</option><option value="4">MQTT 3.1.1</option></select></Field>
        <Field label="Client ID"><Input name="id" defaultValue={suggestedId} disabled={state !== 'off'} required /></Field>
        <Field label="Username"><Input name="user" disabled={state !== 'off'} /></Field>
        <Field label="Password"><input name="password" type="password" disabled={state !== 'off'} autocomplete="off" /></Field>
        {/* Without the keys, a click on Disconnect would turn that button into Connect, and submit the form. */}
        {state === 'off' ? <button key="connect" class="main">Connect</button> : <button key="disconnect" type="button" onClick={() => connection.current?.close()}>Disconnect</button>}
      </form>
      {state === 'on' && <SubscribeAndPublish connection={connection.current!} add={(text) => add({ text })} />}
      <Section title="Activity log">
        <Table
          log label="Activity log, newest first" rows={log} id={(e) => e.n}
          columns={[
            { head: 'Time', cell: (e) => <Time at={e.at} exact /> },
            { head: 'Topic', cell: (e) => (e.message ? <span class="mono">{e.message.topic}</span> : '') },
            { head: 'Message', cell: (e) => (e.message ? <ReceivedMessage m={e.message} /> : <span class="quiet">{e.text}</span>) },
            { head: 'QoS', num: true, wide: true, cell: (e) => e.message && <>{e.message.retain && <small>retained </small>}{e.message.qos}</> },
          ]}
          empty={<>No activity yet. Connect, subscribe to <code>#</code>, and publish from here or from any other client.</>}
        />
      </Section>
    </>
  )
}

const decoder = new TextDecoder('utf-8', { fatal: true })

function ReceivedMessage({ m }: { m: Message }) {
  let payload
  try {
    payload = decoder.decode(m.payload.subarray(0, 2000)) + (m.payload.length > 2000 ? ' …' : '')
  } catch {
    payload = `${count(m.payload.length)} bytes (binary)`
  }
  return <><pre>{payload}</pre>{m.properties.map(([name, value], i) => <div class="mono" key={i}><small>{name}</small> {value}</div>)}</>
}

const levels = ['0', '1', '2'].map((q) => <option key={q} value={q}>{q}</option>)

function SubscribeAndPublish({ connection, add }: { connection: Connection; add: (text: string) => void }) {
  return (
    <div class="columns">
      <form
        class="filters" aria-label="Subscribe"
        onSubmit={async (e) => {
          e.preventDefault()
          const form = new FormData(e.currentTarget), filter = text(form, 'filter')
          const leave = (e.submitter as HTMLButtonElement | null)?.value === 'leave'
          add(leave ? `Unsubscribe from ${filter}: ${await connection.unsubscribe(filter)}.` : `Subscribe to ${filter}: ${await connection.subscribe(filter, Number(text(form, 'qos')) as QoS)}.`)
        }}
      >
        <Field label="Topic filter"><Input name="filter" defaultValue="#" required /></Field>
        <Field label="QoS" few><select name="qos">{levels}</select></Field>
        <button class="main">Subscribe</button>
        <button value="leave">Unsubscribe</button>
      </form>
      <form
        class="filters" aria-label="Publish"
        onSubmit={async (e) => {
          e.preventDefault()
          const form = new FormData(e.currentTarget), topic = text(form, 'topic')
          const user = text(form, 'user').split(',').map((p) => p.split('=')).filter(([key]) => key.trim()).map(([key, ...value]): [string, string] => [key.trim(), value.join('=').trim()])
          add(`Publish to ${topic}: ${await connection.publish(topic, String(form.get('payload')), Number(text(form, 'qos')) as QoS, form.has('retain'), user)}.`)
        }}
      >
        <Field label="Topic"><Input name="topic" defaultValue="greetings/page" required /></Field>
        <Field label="Payload"><Input name="payload" defaultValue="hello" /></Field>
        <Field label="User properties"><Input name="user" placeholder="key=value, …" /></Field>
        <Field label="QoS" few><select name="qos">{levels}</select></Field>
        <label class="check"><input type="checkbox" name="retain" /> Retain</label>
        <button class="main">Publish</button>
      </form>
    </div>
  )
}
