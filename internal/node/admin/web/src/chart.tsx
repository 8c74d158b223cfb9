// A time series chart with one or two lines. The legend shows the values at the cursor, or the current values.
import type { ComponentChildren } from 'preact'
import { useEffect, useRef, useState } from 'preact/hooks'
import uPlot from 'uplot'
import { withQuery } from './client'
import { useData } from './data'
import { bytes, wait } from './format'
import { href, type Route } from './route'
import { ErrorMessage, Tabs } from './ui'

export interface Line {
  name: string
  values: (number | null)[]
  now?: number | null // the current value; defaults to the last of the values
}

export interface Span {
  start: number // Unix time in seconds
  step: number // seconds
}

const hour = new Intl.DateTimeFormat('en-GB', { hour: '2-digit', minute: '2-digit' })
const day = new Intl.DateTimeFormat('en-GB', { day: 'numeric', month: 'short' })
const height = 132
const minutes = [1, 2, 5, 10, 15, 30, 60, 120, 180, 360, 720, 1440] // allowed intervals between ticks on the time axis
const powersOfTwo = Array.from({ length: 50 }, (_, i) => 2 ** i) // the same for an axis in bytes

/** Resolves a CSS custom property on an element to a color value that a canvas accepts. */
export function colour(at: HTMLElement, name: string): string {
  at.style.color = `var(${name})`
  const c = getComputedStyle(at).color
  at.style.color = ''
  return c
}

/** Returns a counter that increases when the theme changes, so that canvases can be redrawn. */
export function useThemeVersion(): number {
  const [themeVersion, setThemeVersion] = useState(0)
  useEffect(() => {
    const changed = () => setThemeVersion((n) => n + 1)
    const dark = matchMedia('(prefers-color-scheme: dark)')
    dark.addEventListener('change', changed)
    addEventListener('theme', changed)
    return () => { dark.removeEventListener('change', changed); removeEventListener('theme', changed) }
  }, [])
  return themeVersion
}

/** Returns the width that the longest label of a value axis needs, in pixels. */
const axisWidth = (_: uPlot, labels: string[] | null) => Math.max(58, ...(labels ?? []).map((label) => 7 * label.length + 14))

/** Returns the indexes of the values between two gaps, which no line would show. */
function listIsolated(u: uPlot, series: number): number[] {
  const values = Array.from(u.data[series])
  return values.flatMap((v, i) => (v != null && values[i - 1] == null && values[i + 1] == null ? [i] : []))
}

function options(at: HTMLElement, lines: Line[], show: (n: number) => string, moved: (index?: number) => void): uPlot.Options {
  const line = colour(at, '--line'), quiet = colour(at, '--quiet'), accent = colour(at, '--accent'), second = colour(at, '--second')
  const font = '11px system-ui, sans-serif'
  return {
    width: at.clientWidth, height, legend: { show: false }, padding: [8, 16, null, 0],
    cursor: { y: false, drag: { x: false, y: false }, sync: { key: 'time' }, points: { size: 5 } },
    scales: { y: { range: (_, __, most) => [0, Math.max(most * 1.08, show === wait ? 0.1 : 1)] } },
    axes: [
      { stroke: quiet, font, size: 24, gap: 4, grid: { show: false }, ticks: { show: false }, space: 64, incrs: minutes.map((m) => m * 60), values: (_, at) => at.map((s) => (new Date(s * 1000).getHours() + new Date(s * 1000).getMinutes() ? hour : day).format(s * 1000)) },
      { stroke: quiet, font, size: axisWidth, gap: 6, grid: { stroke: line, width: 1 }, ticks: { show: false }, space: 34, ...(show === bytes && { incrs: powersOfTwo }), values: (_, at) => at.map(show) },
    ],
    series: [{}, ...lines.map((_, i) => ({ stroke: i ? second : accent, width: 1.5, points: { show: false, size: 4, filter: listIsolated }, fill: i || lines.length > 1 ? undefined : accent.replace(/^rgb\((.*)\)$/, 'rgba($1, .08)') }))],
    hooks: { setCursor: [(u) => moved(u.cursor.idx ?? undefined)] },
  }
}

export function Chart({ title, span, lines, show }: { title: string; span: Span; lines: Line[]; show: (n: number) => string }) {
  const box = useRef<HTMLDivElement>(null)
  const plot = useRef<uPlot>(undefined)
  const [index, setIndex] = useState<number>()
  const themeVersion = useThemeVersion()
  // The series lag by up to two steps, so end each line with the current value that its legend shows.
  const live = lines.every((l) => l.now != null && l.values.length > 0)
  const series = lines.map((l) => (live ? [...l.values, l.now!] : l.values))
  const data = () => [series[0].map((_, i) => span.start + i * span.step), ...series] as uPlot.AlignedData
  useEffect(() => {
    const at = box.current!
    const u = (plot.current = new uPlot(options(at, lines, show, setIndex), data(), at))
    const resized = new ResizeObserver(() => u.setSize({ width: at.clientWidth, height }))
    resized.observe(at)
    return () => { resized.disconnect(); u.destroy() }
  }, [themeVersion, lines.length])
  useEffect(() => plot.current?.setData(data()), [span, lines[0].values, ...lines.map((l) => l.now)])
  const value = (l: Line, i: number) => (index !== undefined ? series[i][index] : l.now ?? l.values.at(-1))
  const legend = lines.map((l, i) => { const v = value(l, i); return `${l.name} ${v == null ? '–' : show(v)}` })
  return (
    <figure class="chart">
      <figcaption>
        <b>{title}{index !== undefined && <small> {hour.format((span.start + index * span.step) * 1000)}</small>}</b>
        {legend.map((s, i) => <span class={i ? 'second' : undefined} key={i}>{s}</span>)}
      </figcaption>
      <div ref={box} role="img" aria-label={`${title} over time. Current values: ${legend.join(', ')}`} />
    </figure>
  )
}

const ranges = [['10m', '10 minutes'], ['1h', '1 hour'], ['6h', '6 hours'], ['24h', '24 hours'], ['7d', '7 days']]

export const rangeOf = (route: Route) => route.query.get('last') ?? '1h'

/** Tabs that select the time range of the current view. */
export function RangeTabs({ route }: { route: Route }) {
  return <Tabs label="Time range" current={rangeOf(route)} items={ranges.map(([last, text]) => [last, text, href(route.path, { ...Object.fromEntries(route.query), last })])} />
}

type Series = Record<string, (number | null)[]>

/** Loads the time series at an API path for the selected time range, and lays out the charts that draw returns. */
export function Charts({ route, path, draw }: { route: Route; path: string; draw: (series: Series, span: Span) => ComponentChildren }) {
  const last = rangeOf(route)
  const { data: h, failure } = useData<{ start: string; step: number; series: Series }>(withQuery(path, { points: 240, last }), /^(10m|1h)$/.test(last) ? 5 : 15)
  return (
    <section aria-label="Metric charts">
      <RangeTabs route={route} />
      <ErrorMessage failure={failure} />
      {h && <div class="charts">{draw(h.series, { start: Date.parse(h.start) / 1000, step: h.step })}</div>}
    </section>
  )
}
