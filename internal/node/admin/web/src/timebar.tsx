// The time bar, which selects a point in time, an optional comparison time, and the time range of the slider and the plot.
import { useLayoutEffect, useState } from 'preact/hooks'
import { duration } from './format'
import { iso } from './past'
import { type Route, setQuery } from './route'
import { announce, Input, text } from './ui'

/** The time selection, in milliseconds. at and end are undefined while they follow the current time. */
export interface Moments {
  at?: number
  versus?: number
  end?: number
  span: number
}

const minute = 60_000, hour = 60 * minute
const spans: [number, string][] = [[10 * minute, '10 minutes'], [hour, '1 hour'], [6 * hour, '6 hours'], [24 * hour, '24 hours'], [168 * hour, '7 days']]
const jumps: [number, string][] = [[hour, '1 h ago'], [5 * minute, '5 min ago'], [minute, '1 min ago']]

export const queryOf = (m: Moments) => ({ at: iso(m.at), versus: iso(m.versus), end: iso(m.end), minutes: m.span === hour ? undefined : m.span / minute })

/** Returns the time selection from the URL and a setter. URL updates are debounced because browsers limit their rate. */
export function useMoments(route: Route): [Moments, (m: Moments) => void] {
  const [moved, move] = useState<{ from: Route; to: Moments }>()
  const pending = moved?.from === route ? moved.to : undefined
  // An ordinary effect runs after the next paint. The previous timer could fire first and undo the newer selection.
  useLayoutEffect(() => {
    const address = location.hash
    const timer = pending && setTimeout(() => location.hash === address && setQuery(queryOf(pending)), 300)
    return () => clearTimeout(timer)
  }, [pending])
  const time = (name: string) => Date.parse(route.query.get(name) ?? '') || undefined
  const span = spans.find(([ms]) => ms === Number(route.query.get('minutes')) * minute)?.[0] ?? hour
  return [pending ?? { at: time('at'), versus: time('versus'), end: time('end'), span }, (to) => move({ from: route, to })]
}

/** Returns the start and end of the slider's time range. The range starts no earlier than the history. */
export function rangeOf(m: Moments, since: number, now: number): [number, number] {
  const end = Math.min(m.end ?? now, now)
  return [since < end ? Math.max(since, end - m.span) : end - m.span, end]
}

/** Makes the time range end now, or centers it on the selected time if that time would fall outside the range. */
export const around = (m: Moments, now: number): Moments => ({ ...m, end: m.at === undefined || m.at >= now - m.span - minute ? undefined : m.at + m.span / 2 })

const clock = new Intl.DateTimeFormat('en-GB', { timeStyle: 'medium' })
const day = new Intl.DateTimeFormat('en-GB', { day: 'numeric', month: 'short' })

export const moment = (ms: number) => (day.format(ms) === day.format() ? '' : day.format(ms) + ' ') + clock.format(ms)

const units: Record<string, number> = { s: 1000, m: minute, min: minute, h: hour, d: 24 * hour }

/** Parses a time in the CLI's formats: a duration ago, a time of day within the last 24 hours, or a date. Returns NaN if the text is invalid. */
function parseMoment(text: string, now: number): number {
  const time = /^([01]?\d|2[0-3]):([0-5]\d)(?::([0-5]\d))?$/.exec(text)
  if (/^(\d+(\.\d+)? *[a-z]+ *)+$/.test(text)) {
    const ago = [...text.matchAll(/([\d.]+) *([a-z]+)/g)].reduce((sum, [, n, unit]) => sum + Number(n) * units[unit], 0)
    return Math.max(1, Math.round(now - ago))
  }
  if (!time) return /^\d{4}-\d\d-\d\d/.test(text) ? Date.parse(text.length === 10 ? text + 'T00:00' : text.replace(' ', 'T')) : NaN
  const at = new Date(now)
  return at.setHours(Number(time[1]), Number(time[2]), Number(time[3] ?? 0), 0) <= now ? at.getTime() : at.setDate(at.getDate() - 1)
}

export function TimeBar({ moments: m, move, since, now }: { moments: Moments; move: (m: Moments) => void; since: number; now: () => number }) {
  const [from, to] = rangeOf(m, since, now())
  const go = (at?: number) => move(around({ ...m, at }, now()))
  const typed = (e: SubmitEvent) => {
    e.preventDefault()
    const form = e.currentTarget as HTMLFormElement, at = parseMoment(text(new FormData(form), 'moment').replace(/ ago$/, ''), now())
    if (!(at > 0)) return announce('Invalid time. Enter a duration (10m, 2h), a time of day (14:32) or a date (2026-12-24 14:32).')
    go(at < now() ? at : undefined)
    form.reset()
  }
  const note = m.versus !== undefined ? `compared with ${moment(m.versus)}` : m.at === undefined ? 'drag the slider to view earlier values' : `${duration((now() - m.at) / 1000)} ago`
  const compare = () => move({ ...m, versus: m.versus === undefined ? Math.max(from, (m.at ?? to) - 5 * minute) : undefined })
  return (
    <section class="timebar" aria-label="Time selection">
      <div class="head">
        <output aria-live="off">{m.at === undefined ? 'Now' : moment(m.at)}<small class={m.versus === undefined ? undefined : 'warn'}>{note}</small></output>
        <div class="actions">
          {jumps.map(([ago, name]) => <button type="button" key={ago} onClick={() => go(now() - ago)}>{name}</button>)}
          <button type="button" aria-pressed={m.at === undefined} onClick={() => go()}>Now</button>
          <form onSubmit={typed}><Input name="moment" aria-label="Go to a time" placeholder="Go to 14:32" enterkeyhint="go" /></form>
          <select aria-label="Time range" value={m.span} onChange={(e) => move(around({ ...m, span: Number(e.currentTarget.value) }, now()))}>
            {spans.map(([ms, name]) => <option key={ms} value={ms}>{name}</option>)}
          </select>
          <button type="button" aria-pressed={m.versus !== undefined} onClick={compare}>Compare</button>
        </div>
      </div>
      <Slider name="at" label="Selected time" at={m.at} from={from} to={to} set={(at) => move({ ...m, at: at === to && m.end === undefined ? undefined : at })} />
      {m.versus !== undefined && <Slider name="versus" label="Comparison time" at={m.versus} from={from} to={to} set={(versus) => move({ ...m, versus })} />}
      <small class="ticks">
        <span>{moment(from)}{from === since && ' (start of history)'}</span>
        {[1, 2, 3].map((i) => <span class="wide" key={i}>{moment(from + ((to - from) * i) / 4)}</span>)}
        <span>{m.end === undefined ? 'now' : moment(to)}</span>
      </small>
    </section>
  )
}

const steps = 600 // slider resolution; an arrow key moves one step

function Slider({ name, label, at, from, to, set }: { name: string; label: string; at?: number; from: number; to: number; set: (at: number) => void }) {
  return (
    <input
      type="range" name={name} class={name === 'at' ? undefined : 'other'} aria-label={label} aria-valuetext={at === undefined ? 'now' : moment(at)} min={0} max={steps}
      value={Math.round((((at ?? to) - from) / (to - from)) * steps)} onInput={(e) => set(Math.round(from + ((to - from) * e.currentTarget.valueAsNumber) / steps))}
    />
  )
}
