// One topic: the numbers that it has, its messages up to the moment, and publishing one of them again.
import { useEffect, useMemo, useRef, useState } from 'preact/hooks'
import { ask, type Page, withQuery } from './client'
import { useMay } from './me'
import { Payload, UserProperties } from './messages'
import { iso, messagesOf, mostMessages, type PastMessage, timeOf, useLatest } from './past'
import { copyRows, mostNumbers, nameOf, numbersOf, pathsOf, summary, textOf, valueOf } from './payload'
import type { Series } from './plot'
import { href } from './route'
import { moment } from './timebar'
import { Breakable } from './tree'
import { Act, type Column, Dialog, Field, Table, Time, Trouble } from './ui'

const page = 15 // messages

/** The last messages of a topic up to a moment; more has older ones added. */
export function useMessages(topic: string | undefined, at?: number) {
  const [asked, setAsked] = useState({ topic, most: page })
  const most = asked.topic === topic ? asked.most : page
  const { data, failure } = useLatest(JSON.stringify([topic, at, most]), at === undefined ? 2 : 10, async () => (
    topic === undefined ? undefined : { topic, ...(await messagesOf(topic, undefined, at && at + 1, most)) }
  ))
  const found = data?.topic === topic ? data : undefined
  return { list: found?.list, failure, more: found?.cut && most < 1000 ? () => setAsked({ topic, most: most * 3 }) : undefined }
}

/** The paths of the numbers that a topic was seen to have, at whatever moment: the plot stays while the bar is dragged. */
export function usePaths(topic: string | undefined, list: PastMessage[] = []): string[] {
  const seen = useMemo(() => new Set<string>(), [topic])
  for (const path of pathsOf(list)) if (seen.size < mostNumbers) seen.add(path)
  return [...seen]
}

/** It takes the focus: the tree before it may be hundreds of links long, and a phone has scrolled through them. */
export function TopicHead({ topic, close }: { topic: string; close: string }) {
  const heading = useRef<HTMLHeadingElement>(null)
  useEffect(() => heading.current?.focus(), [topic])
  return <div class="head"><h2 class="mono" tabIndex={-1} ref={heading}>{topic}</h2><a href={close}>Close</a></div>
}

/** Says where messages of a topic may be missing from a time on. It asks seldom: all nodes store what they have for it. */
export function Gaps({ topic, from, end }: { topic: string; from: number; end?: number }) {
  const { data } = useLatest(JSON.stringify([topic, Math.floor(from / 60_000), end]), 30, async () => (
    from < (end ?? Infinity) ? { topic, ...(await ask<Page<{ since: string; until: string; cause: string; detail: string }>>('GET', withQuery('history/gaps', { filter: topic, since: iso(from), until: iso(end) }))) } : undefined
  ))
  // where the history begins, the time bar says
  const gaps = data?.topic === topic ? data.items.filter((g) => g.cause !== 'too_old') : []
  return <>{gaps.map((g) => <p class="warn" role="status" key={g.cause}>Messages from {moment(Date.parse(g.since))} to {moment(Date.parse(g.until))} may be missing: {g.detail}.</p>)}</>
}

/** The numbers of a topic, to be picked for the plot. */
export function Numbers({ topic, paths, plotted, plot }: { topic: string; paths: string[]; plotted: Series[]; plot: (list: Series[]) => void }) {
  const box = (path: string) => {
    const others = plotted.filter(([t, p]) => t !== topic || p !== path), on = others.length < plotted.length
    return <label class="check mono" key={path}><input type="checkbox" checked={on} onChange={() => plot(on ? others : [...plotted, [topic, path]])} />{path || 'Plot it'}</label>
  }
  return paths.length > 0 ? <div class="numbers" role="group" aria-label="Numbers to plot">{paths.map(box)}</div> : null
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
  const may = useMay()
  const [chosen, choose] = useState<PastMessage>()
  const columns: Column<PastMessage>[] = [
    { head: 'Time', cell: (m) => <button type="button" class="link" title="Go to this moment" onClick={() => go(timeOf(m))}><Time at={m.time} exact /></button> },
    { head: 'Payload', cell: (m) => <Content m={m} /> },
    { head: 'From', wide: true, cell: (m) => <small title={`QoS ${m.qos}`}>{m.client ?? 'the broker'}{m.retain && ', retained'}</small> },
  ]
  if (may('operator')) columns.push({ head: 'Publish', num: true, cell: (m) => <button type="button" aria-label={`Publish that of ${moment(timeOf(m))} again…`} onClick={() => choose(m)}>again…</button> })
  const copy = async () => {
    const { list, cut } = await messagesOf(topic, from, end, mostMessages)
    const paths = pathsOf(list.reverse()).filter(Boolean)
    const said = await copyRows([['time', 'topic', 'client', 'payload', ...paths], ...list.map((m) => [m.time, m.topic, m.client, textOf(m), ...paths.map((p) => numbersOf(m).get(p))])])
    return said + (cut ? ' There are older ones: millrace history -o csv gives all.' : '')
  }
  const keys = new Map<PastMessage, string>(), seen = new Map<string, number>() // several may be of one millisecond
  for (const m of messages.list ?? []) keys.set(m, m.time + seen.set(m.time, (seen.get(m.time) ?? 0) + 1).get(m.time))
  return (
    <>
      <Trouble failure={messages.failure} />
      <Table label="Messages, the latest first" rows={messages.list} id={(m) => keys.get(m)!} columns={columns} empty="It had said nothing yet." />
      <div class="actions">
        {messages.more && <button type="button" onClick={messages.more}>Older ones</button>}
        <Act label="Copy messages as CSV" run={copy} />
        <a href={href(['clients'], { topic })}>Who gets this topic</a>
        {may('operator') && <a href={href(['explain'], { topic })}>Trace it</a>}
      </div>
      {chosen && <PublishAgain m={chosen} closed={() => choose(undefined)} />}
    </>
  )
}

/** It stands outside of the table, whose row may be gone before somebody has decided. */
function PublishAgain({ m, closed }: { m: PastMessage; closed: () => void }) {
  return (
    <Dialog
      title="Publish again" verb="Publish" closed={closed}
      run={async (form) => {
        const topic = String(form.get('topic')), { payload, payload_base64, properties } = m
        await ask('POST', 'messages', { topic, payload, payload_base64, properties, qos: Number(form.get('qos')), retain: form.has('retain') })
        return `Published to ${topic}.`
      }}
    >
      <p>What came at {moment(timeOf(m))}, byte for byte and with its properties:</p>
      <pre>{summary(m) || 'an empty payload'}</pre>
      <Field label="Topic" hint="Subscribers take it for a new message, and may act on it."><input name="topic" required defaultValue={m.topic} autocomplete="off" autocapitalize="none" spellcheck={false} /></Field>
      <div class="filters">
        <Field label="QoS" few><input name="qos" type="number" min={0} max={2} required defaultValue={m.qos} /></Field>
        <label class="check"><input type="checkbox" name="retain" /> Retain</label>
      </div>
    </Dialog>
  )
}
