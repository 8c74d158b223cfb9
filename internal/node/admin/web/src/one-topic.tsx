// Topic details: numeric payload fields, message history up to the selected time, and republishing.
import { useEffect, useMemo, useRef, useState } from 'preact/hooks'
import { callApi, type Page, withQuery } from './client'
import { Dialog } from './dialog'
import { useHasRole } from './me'
import { Payload, UserProperties } from './messages'
import { type Gap, iso, maxMessages, messagesOf, type PastMessage, timeOf, useLatest } from './past'
import { copyRows, encodingOf, maxNumbers, nameOf, pathsOf, spellingsOf, summary, textOf, valueOf } from './payload'
import type { Series } from './plot'
import { href } from './route'
import { globalTopic, localName } from './tenancy'
import { moment } from './timebar'
import { Breakable } from './tree'
import { ActionButton, type Column, ErrorMessage, Field, Input, Table, Time } from './ui'

const page = 15 // number of messages loaded initially

/** Loads the latest messages of a topic up to the given time. The returned more function loads older messages. */
export function useMessages(topic: string | undefined, at?: number) {
  const [asked, setAsked] = useState({ topic, most: page })
  const most = asked.topic === topic ? asked.most : page
  const { data, failure } = useLatest(JSON.stringify([topic, at, most]), at === undefined ? 2 : 10, async () => (
    topic === undefined ? undefined : { topic, ...(await messagesOf(topic, undefined, at && at + 1, most)) }
  ))
  const found = data?.topic === topic ? data : undefined
  return { list: found?.list, failure, more: found?.cut && most < 1000 ? () => setAsked({ topic, most: most * 3 }) : undefined }
}

/** Returns the path of every numeric field seen on a topic so far, so that the plot stays while the time slider is dragged. */
export function usePaths(topic: string | undefined, list: PastMessage[] = []): string[] {
  const seen = useMemo(() => new Set<string>(), [topic])
  for (const path of pathsOf(list)) if (seen.size < maxNumbers) seen.add(path)
  return [...seen]
}

/** The topic heading. It takes focus, so that keyboard and phone users need not move through a tree of hundreds of links. */
export function TopicHead({ topic, close }: { topic: string; close: string }) {
  const heading = useRef<HTMLHeadingElement>(null)
  useEffect(() => heading.current?.focus(), [topic])
  return <div class="head"><h2 class="mono" tabIndex={-1} ref={heading}>{localName(topic)}</h2><a href={close}>Close</a></div>
}

/** Warns about gaps in a topic's history after the given time. Polls rarely, because each request makes all nodes flush their history. */
export function Gaps({ topic, from, end }: { topic: string; from: number; end?: number }) {
  const { data } = useLatest(JSON.stringify([topic, Math.floor(from / 60_000), end]), 30, async () => (
    from < (end ?? Infinity) ? { topic, ...(await callApi<Page<Gap>>('GET', withQuery('history/gaps', { filter: topic, since: iso(from), until: iso(end) }))) } : undefined
  ))
  // The time bar already shows where the history starts.
  const gaps = data?.topic === topic ? data.items.filter((g) => g.cause !== 'too_old') : []
  return <>{gaps.map((g) => <p class="warn" role="status" key={g.cause}>Messages from {moment(Date.parse(g.since))} to {moment(Date.parse(g.until))} may be missing: {g.detail}.</p>)}</>
}

/** Checkboxes that select which numeric fields of a topic are plotted. */
export function Numbers({ topic, paths, plotted, plot }: { topic: string; paths: string[]; plotted: Series[]; plot: (list: Series[]) => void }) {
  const box = (path: string) => {
    const others = plotted.filter(([t, p]) => t !== topic || p !== path), on = others.length < plotted.length
    return <label class="check mono" key={path}><input type="checkbox" checked={on} onChange={() => plot(on ? others : [...plotted, [topic, path]])} />{path || 'Plot value'}</label>
  }
  return paths.length > 0 ? <div class="numbers" role="group" aria-label="Fields to plot">{paths.map(box)}</div> : null
}

function Content({ m }: { m: PastMessage }) {
  if (!m.sparkplug) return <>{m.payload && m.payload.length < 1000 ? <pre><Breakable text={m.payload} /></pre> : <Payload m={m} />}<UserProperties list={m.properties?.user} /></>
  const { metrics } = m.sparkplug, most = 200
  return (
    <div class="mono">
      {metrics.slice(0, most).map((x, i) => <div key={i}><span class="quiet" title={x.type}>{nameOf(x)}</span> {valueOf(x).slice(0, 500)}</div>)}
      {(metrics.length === 0 || metrics.length > most) && <small>{metrics.length} metrics</small>}
    </div>
  )
}

export function TopicMessages({ topic, messages, from, end, go }: { topic: string; messages: ReturnType<typeof useMessages>; from: number; end?: number; go: (at: number) => void }) {
  const hasRole = useHasRole()
  const [chosen, choose] = useState<PastMessage>()
  const columns: Column<PastMessage>[] = [
    { head: 'Time', cell: (m) => <button type="button" class="link" title="Go to this time" onClick={() => go(timeOf(m))}><Time at={m.time} exact /></button> },
    { head: 'Payload', cell: (m) => <Content m={m} /> },
    { head: 'Publisher', wide: true, cell: (m) => <small title={`QoS ${m.qos}`}>{localName(m.client ?? 'broker')}{m.retain && ', retained'}</small> },
  ]
  if (hasRole('operator')) columns.push({ head: 'Actions', num: true, cell: (m) => <button type="button" aria-label={`Republish message from ${moment(timeOf(m))}…`} onClick={() => choose(m)}>Republish…</button> })
  const copy = async () => {
    const { list, cut } = await messagesOf(topic, from, end, maxMessages)
    const paths = pathsOf(list.reverse()).filter(Boolean)
    const row = (m: PastMessage, fields = spellingsOf(m)) => [m.time, m.topic, m.client, textOf(m), encodingOf(m), ...paths.map((p) => fields.get(p))]
    const result = await copyRows([['time', 'topic', 'client', 'payload', 'encoding', ...paths], ...list.map((m) => row(m))])
    const first = cut ? timeOf(list[0]) : from
    return `${result} They cover ${moment(first)} to ${end === undefined ? 'now' : moment(end)}. To export all messages, run millrace history -o csv.`
  }
  const keys = new Map<PastMessage, string>(), seen = new Map<number, number>() // several messages can have the same timestamp
  for (const m of messages.list ?? []) keys.set(m, `${m.time} ${seen.set(timeOf(m), (seen.get(timeOf(m)) ?? 0) + 1).get(timeOf(m))}`)
  return (
    <>
      <ErrorMessage failure={messages.failure} />
      <Table label="Messages, newest first" rows={messages.list} id={(m) => keys.get(m)!} columns={columns} empty="No messages at or before this time." />
      <div class="actions">
        {messages.more && <button type="button" onClick={messages.more}>Load older messages</button>}
        <ActionButton label="Copy messages as CSV" run={copy} />
        <a href={href(['clients'], { topic })}>View subscribers</a>
        {hasRole('operator') && <a href={href(['explain'], { topic })}>Trace topic</a>}
      </div>
      {chosen && <RepublishDialog m={chosen} closed={() => choose(undefined)} />}
    </>
  )
}

/** The republish dialog. It is rendered outside the table because a refresh can remove the message's row while the dialog is open. */
function RepublishDialog({ m, closed }: { m: PastMessage; closed: () => void }) {
  return (
    <Dialog
      title="Republish message" verb="Publish" closed={closed}
      run={async (form) => {
        const topic = String(form.get('topic')), { payload, payload_base64, properties } = m
        const { matched } = await callApi<{ matched?: boolean }>('POST', 'messages', { topic: globalTopic(topic), payload, payload_base64, properties, qos: Number(form.get('qos')), retain: form.has('retain') })
        return `Published to ${topic}.${matched === false ? ' No subscription or queue matched.' : ''}`
      }}
    >
      <p>Republishes the message from {moment(timeOf(m))} with the same payload and properties:</p>
      <pre>{summary(m) || '(empty payload)'}</pre>
      <Field label="Topic" hint="Subscribers receive it as a new message and may act on it."><Input name="topic" required defaultValue={localName(m.topic)} /></Field>
      <div class="filters">
        <Field label="QoS" few><input name="qos" type="number" min={0} max={2} required defaultValue={m.qos} /></Field>
        <label class="check"><input type="checkbox" name="retain" /> Retain</label>
      </div>
    </Dialog>
  )
}
