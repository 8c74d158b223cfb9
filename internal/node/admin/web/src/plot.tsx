// Plots numeric payload fields of one or more topics over time. Lines are stepped: each value applies until the next message.
import { useEffect, useMemo, useRef, useState } from 'preact/hooks'
import uPlot from 'uplot'
import { colour, useThemeVersion } from './chart'
import { count } from './format'
import { maxMessages, messagesOf, type PastMessage, timeOf, useLatest } from './past'
import { figure, numbersOf } from './payload'
import { localName } from './tenancy'
import { moment, type Moments } from './timebar'
import { ErrorMessage } from './ui'

/** A topic and the path of a numeric field in its payloads. */
export type Series = [topic: string, path: string]

export const maxSeries = 6 // one per plot color in app.css

/** A topic's messages in a time range, plus the last one before it, oldest first. cut is true if the message limit truncated the list. */
interface Samples {
  from: number
  to: number
  list: PastMessage[]
  cut: boolean
}

const late = 10_000 // milliseconds allowed for other nodes to store the messages they received

/** Loads a topic's messages for a time range. If the range only moved forward, fetches just the new part. Without end, loads up to the newest message. */
async function loadSamples(topic: string, [from, to]: [number, number], end?: number, had?: Samples): Promise<Samples> {
  const kept = had && had.from <= from + late && from < had.to - late && end === undefined ? had : undefined
  const since = kept ? kept.to - late : from
  const fresh = await messagesOf(topic, since, end, maxMessages)
  const before = fresh.cut ? [] : kept ? kept.list.filter((m) => timeOf(m) < since) : (await messagesOf(topic, undefined, from, 1)).list
  const list = [...before, ...fresh.list.reverse()]
  const first = Math.max(0, list.findLastIndex((m) => timeOf(m) < from), list.length - maxMessages)
  return { from, to, list: list.slice(first), cut: (fresh.cut || !!kept?.cut || first > 0) && list.length > 0 && timeOf(list[first]) > from }
}

function pointsOf(samples: Samples | undefined, path: string): [number[], number[]] {
  const list = samples?.list.filter((m) => numbersOf(m).has(path)) ?? []
  const times = list.map(timeOf), values = list.map((m) => numbersOf(m).get(path)!)
  return list.length ? [[...times, Math.max(samples!.to, times.at(-1)!)], [...values, values.at(-1)!]] : [[], []]
}

const height = 220
const short = new Intl.NumberFormat('en', { notation: 'compact', maximumSignificantDigits: 5 })
const seconds = new Intl.DateTimeFormat('en-GB', { timeStyle: 'medium' })
const minutes = new Intl.DateTimeFormat('en-GB', { timeStyle: 'short' })
const days = new Intl.DateTimeFormat('en-GB', { day: 'numeric', month: 'short' })
const tick = (ms: number) => (seconds.format(ms) === '00:00:00' ? days : ms % 60_000 ? seconds : minutes).format(ms)

/** The current props, which the plot reads on every redraw. */
interface Frame {
  timeRange: [number, number]
  moments: Moments
  go: (at: number) => void
}

function options(box: HTMLElement, lines: number, frame: { current: Frame }, hover: (at?: number) => void): uPlot.Options {
  const [grid, quiet, text, warning] = ['--line', '--quiet', '--text', '--warning'].map((name) => colour(box, name))
  const axis = { stroke: quiet, font: '11px system-ui, sans-serif', ticks: { show: false } }
  const mark = (u: uPlot, at: number | undefined, style: string) => {
    const [from, to] = frame.current.timeRange
    if (at === undefined || at < from || at > to) return
    u.ctx.fillStyle = style
    u.ctx.fillRect(Math.round(u.valToPos(at, 'x', true)), u.bbox.top, devicePixelRatio, u.bbox.height)
  }
  const pointed = (u: uPlot) => (u.cursor.left! >= 0 ? Math.round(u.posToVal(u.cursor.left!, 'x')) : undefined)
  return {
    width: box.clientWidth, height, ms: 1, legend: { show: false }, padding: [8, 20, null, 0],
    cursor: { y: false, drag: { x: false, y: false }, points: { show: false } },
    scales: { x: { range: () => frame.current.timeRange } },
    axes: [
      { ...axis, size: 24, gap: 4, space: 72, grid: { show: false }, values: (_, at) => at.map(tick) },
      { ...axis, size: 54, gap: 6, space: 34, grid: { stroke: grid, width: 1 }, values: (_, at) => at.map((n) => (Math.abs(n) < 100_000 ? figure(n) : short.format(n))) },
    ],
    series: [{}, ...Array.from({ length: lines }, (_, i) => ({ stroke: colour(box, `--s${i}`), width: 1.5, spanGaps: true, points: { show: false }, paths: uPlot.paths.stepped!({ align: 1 }) }))],
    hooks: {
      setCursor: [(u) => hover(pointed(u))],
      draw: [(u) => { mark(u, frame.current.moments.versus, warning); mark(u, frame.current.moments.at, text) }],
      ready: [(u) => u.over.addEventListener('click', (e) => frame.current.go(Math.round(u.posToVal(e.offsetX, 'x'))))],
    },
  }
}

export function Plot({ series, plot, ...props }: Frame & { series: Series[]; plot: (list: Series[]) => void }) {
  const { timeRange, moments } = props
  const topics = [...new Set(series.map(([topic]) => topic))]
  const { data: samplesByTopic, failure } = useLatest<Map<string, Samples>>(JSON.stringify([topics, moments.span, moments.end]), moments.end === undefined ? 2 : 600, async (had) => {
    return new Map(await Promise.all(topics.map(async (topic) => [topic, await loadSamples(topic, timeRange, moments.end, had?.get(topic))] as const)))
  })
  const box = useRef<HTMLDivElement>(null), drawn = useRef<uPlot>(undefined), frame = useRef<Frame>(props)
  frame.current = props
  const [hovered, hover] = useState<number>()
  const themeVersion = useThemeVersion()
  const points = useMemo(() => series.map(([topic, path]) => pointsOf(samplesByTopic?.get(topic), path)), [samplesByTopic, JSON.stringify(series)])
  const data = useMemo(() => uPlot.join(points), [points])
  useEffect(() => {
    const at = box.current!
    const u = (drawn.current = new uPlot(options(at, series.length, frame, hover), data, at))
    const resized = new ResizeObserver(() => u.setSize({ width: at.clientWidth, height }))
    resized.observe(at)
    return () => { resized.disconnect(); u.destroy() }
  }, [themeVersion, series.length])
  useEffect(() => drawn.current?.setData(data), [data, moments.at, moments.versus])
  const at = hovered ?? moments.at ?? Infinity
  const name = ([topic, path]: Series) => `${topic} ${path}`.trim()
  const value = ([times, values]: number[][]) => values[times.findLastIndex((t) => t <= at)]
  return (
    <figure class="plot">
      <div ref={box} role="img" aria-label={`${series.map(name).join(', ')} from ${moment(timeRange[0])} to ${moment(timeRange[1])}`} />
      <figcaption>
        <small>{hovered === undefined ? 'Click the plot to go to that time.' : moment(hovered)}</small>
        <ul>
          {series.map((s, i) => (
            <li key={name(s)}>
              <i style={{ background: `var(--s${i})` }} />
              <span class="mono">{localName(s[0])} <span class="quiet">{s[1]}</span>{samplesByTopic?.get(s[0])?.cut && <small class="warn"> last {count(samplesByTopic.get(s[0])!.list.length)} messages only</small>}</span>
              <b>{value(points[i]) === undefined ? '–' : figure(value(points[i]))}</b>
              <button type="button" aria-label={`Remove ${name(s)} from the plot`} onClick={() => plot(series.filter((x) => x !== s))}>×</button>
            </li>
          ))}
        </ul>
      </figcaption>
      <ErrorMessage failure={failure} />
    </figure>
  )
}
