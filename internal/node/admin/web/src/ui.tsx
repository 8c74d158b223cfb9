// UI components shared by all views.
import type { ComponentChildren, ComponentProps } from 'preact'
import { useEffect, useId, useRef, useState } from 'preact/hooks'
import { Failure } from './client'
import { refresh } from './data'
import { duration, fullTime, sentence, shortTime } from './format'

export type Children = { children?: ComponentChildren }

/** The heading of a view, with an optional back link and action buttons on the right. */
export function Head({ title, trail, children }: Children & { title: string; trail?: [string, string] }) {
  useEffect(() => { document.title = `${title} · Millrace` }, [title])
  return (
    <header class="head">
      <div>
        {trail && <a class="trail" href={trail[1]}>{trail[0]}</a>}
        <h1 tabIndex={-1}>{title}</h1>
      </div>
      {children && <div class="actions">{children}</div>}
    </header>
  )
}

export function Section({ title, note, children }: Children & { title: string; note?: ComponentChildren }) {
  const id = useId()
  return (
    <section aria-labelledby={id}>
      <h2 id={id}>{title}{note && <small>{note}</small>}</h2>
      {children}
    </section>
  )
}

export interface Column<T> {
  head: string
  cell: (row: T) => ComponentChildren
  num?: boolean // numeric column, aligned right
  wide?: boolean // hidden on narrow screens
}

/** A data table. Set log for lists of events, whose rows wrap onto several lines on narrow screens. */
export function Table<T>({ label, columns, rows, id, empty, log }: {
  label: string; columns: Column<T>[]; rows?: T[]; id: (row: T) => string | number; empty: ComponentChildren; log?: boolean
}) {
  if (!rows) return <Loading />
  if (rows.length === 0) return <div class="empty">{empty}</div>
  const kind = (c: Column<T>) => [c.num && 'num', c.wide && 'wide'].filter(Boolean).join(' ') || undefined
  return (
    <div class="scroll" tabIndex={0} role="region" aria-label={label}>
      <table class={log ? 'log' : undefined}>
        <thead><tr>{columns.map((c) => <th scope="col" class={kind(c)} key={c.head}>{c.head}</th>)}</tr></thead>
        <tbody>
          {rows.map((row) => <tr key={id(row)}>{columns.map((c) => <td class={kind(c)} key={c.head}>{c.cell(row)}</td>)}</tr>)}
        </tbody>
      </table>
    </div>
  )
}

/** A row of metric tiles. */
export function Figures({ children }: Children) {
  return <dl class="figures">{children}</dl>
}

export function Figure({ name, note, alarm, children }: Children & { name: string; note?: ComponentChildren; alarm?: boolean }) {
  return <div class={alarm ? 'alarm' : undefined}><dt>{name}</dt><dd>{children}{note && <small>{note}</small>}</dd></div>
}

export function Time({ at, exact }: { at?: string; exact?: boolean }) {
  if (!at) return <>–</>
  const t = new Date(at)
  return <time dateTime={at} title={fullTime(t)}>{shortTime(t)}{exact && '.' + String(t.getMilliseconds()).padStart(3, '0')}</time>
}

/** Shows the time elapsed since a timestamp. */
export function Age({ of }: { of?: string }) {
  if (!of) return <span class="zero">–</span>
  const t = new Date(of)
  return <time dateTime={of} title={fullTime(t)}>{duration((Date.now() - t.getTime()) / 1000)}</time>
}

/** A loading indicator. CSS delays its appearance, so that fast responses do not cause flicker. */
export function Loading() {
  return <p class="waiting" role="status">Loading…</p>
}

const advice: Record<string, string> = {
  lost: 'Reconnecting automatically.',
  disk_full: 'Free up space on the disk that holds node.data_dir, or enlarge the disk.',
  unavailable: 'Try again in a moment. The Cluster page shows which nodes are down.',
  unknown: 'Check whether the operation succeeded before you retry.',
  full: 'Consume from the queue, or purge it.',
  quota: 'Delete unused queues, or raise queues.max_queues.',
  too_large: 'Reduce the size of the request.',
}

export function ErrorMessage({ failure }: { failure?: Failure }) {
  if (!failure) return null
  return <p class="trouble" role="alert">{sentence(failure.message)} {advice[failure.code]} {failure.shownFrom && `The data shown is from ${shortTime(failure.shownFrom)}.`}</p>
}

/** Warns that a result lacks the data of the given nodes. */
export function PartialNote({ missing }: { missing?: string[] }) {
  return missing?.length ? <p class="warn" role="status">This result is partial: no response from {missing.join(', ')}.</p> : null
}

let showAnnouncement = (_: string) => {}

/** Shows a notification for a few seconds. Screen readers announce it. */
export const announce = (text: string) => showAnnouncement(text)

export function Announcements() {
  const [text, set] = useState('')
  showAnnouncement = set
  useEffect(() => {
    const timer = text && setTimeout(() => set(''), 6000)
    return () => clearTimeout(timer || undefined)
  }, [text])
  return <div class="announcement" role="status">{text && <p>{text}</p>}</div>
}

/** Runs an action and tracks its busy and error state. Announces the message that the action returns, then reloads the visible data. */
export function useAction() {
  const [busy, setBusy] = useState(false)
  const [failure, setFailure] = useState<Failure>()
  const running = useRef(false) // a double click comes before the next render
  const act = async (f: () => Promise<string | undefined>) => {
    if (running.current) return false
    running.current = true
    setBusy(true)
    setFailure(undefined)
    try {
      const message = await f()
      if (message !== undefined) announce(message)
      return message !== undefined
    } catch (e) {
      setFailure(e instanceof Failure ? e : new Failure(String(e), 0))
      return false
    } finally {
      running.current = false
      setBusy(false)
      refresh()
    }
  }
  return { busy, failure, act, dismiss: () => setFailure(undefined) }
}

/** A button that runs an action without confirmation and shows any error next to it. */
export function ActionButton({ label, disabled, danger, run }: { label: string; disabled?: boolean; danger?: boolean; run: () => Promise<string> }) {
  const { busy, failure, act } = useAction()
  return <><button type="button" class={danger ? 'destructive' : undefined} disabled={busy || disabled} onClick={() => void act(run)}>{label}</button><ErrorMessage failure={failure} /></>
}

/** An input for names and other identifiers, which the browser must not complete or correct. */
export const Input = (props: ComponentProps<'input'>) => <input autocomplete="off" autocapitalize="none" spellcheck={false} {...props} />

export function Field({ label, hint, few, children }: Children & { label: ComponentChildren; hint?: ComponentChildren; few?: boolean }) {
  return <label class={few ? 'field few' : 'field'}><span>{label}</span>{children}{hint && <small>{hint}</small>}</label>
}

/** Tab navigation in which each tab has its own URL. */
export function Tabs({ label, items, current }: { label: string; items: [string, string, string][]; current: string }) {
  return <nav class="tabs" aria-label={label}>{items.map(([name, text, to]) => <a key={name} href={to} aria-current={name === current ? 'page' : undefined}>{text}</a>)}</nav>
}

export const text = (form: FormData, name: string) => String(form.get(name) ?? '').trim()
