// What a payload says: in a line, as numbers by their paths, and as CSV.
import { count } from './format'
import type { Metric, PastMessage } from './past'

export const nameOf = (m: Metric) => m.name || `alias ${m.alias ?? '?'}`
export const valueOf = (m: Metric) => (typeof m.value === 'string' ? m.value : JSON.stringify(m.value)) + (m.unit ? ' ' + m.unit : '')

/** All of it, as text. */
export const textOf = (m: PastMessage) => m.sparkplug?.metrics.map((x) => `${nameOf(x)}=${valueOf(x)}`).join(', ') ?? m.payload ?? m.payload_base64 ?? ''

/** Its beginning, for a line. */
export const summary = (m: PastMessage) => (m.payload_base64 && !m.sparkplug ? `${count(atob(m.payload_base64).length)} bytes, not text` : textOf(m).slice(0, 300))

const decimal = /^\s*[-+]?(\d+(\.\d*)?|\.\d+)(e[-+]?\d+)?\s*$/i
export const mostNumbers = 500 // of a message
const known = new WeakMap<PastMessage, Map<string, number>>()

/** The numbers of a payload by their paths, such as tank.level or phases.0; that of a plain number is empty. True is 1. */
export function numbersOf(m: PastMessage): Map<string, number> {
  const found = known.get(m) ?? new Map<string, number>()
  if (known.has(m)) return found
  known.set(m, found)
  const add = (path: string, v: unknown, depth: number) => {
    if (found.size >= mostNumbers || depth > 8 || v === null) return
    if (typeof v === 'object') for (const [key, member] of Object.entries(v)) add(path ? `${path}.${key}` : key, member, depth + 1)
    else if ((typeof v !== 'string' || decimal.test(v)) && Number.isFinite(Number(v))) found.set(path, Number(v))
  }
  if (m.sparkplug) for (const x of m.sparkplug.metrics) add(nameOf(x), x.value, 0)
  else add('', parsed(m.payload ?? ''), 0)
  return found
}

function parsed(text: string): unknown {
  try {
    return /^\s*([[{"]|true|false)/.test(text) ? JSON.parse(text) : text
  } catch {
    return text
  }
}

/** The paths that any of some messages has: devices may send only what has changed. */
export const pathsOf = (list: PastMessage[]) => [...new Set(list.flatMap((m) => [...numbersOf(m).keys()]))].slice(0, mostNumbers)

/** The one that is plotted unless somebody picks another: a clock or a counter of messages is none to look at. */
export const mainPath = (paths: string[]): string | undefined => paths.find((p) => !/(^|\.)(time|timestamp|ts|t|id|seq|bdseq)$/i.test(p)) ?? paths[0]

/** Without the noise of binary fractions. */
export const figure = (n: number) => String(Number.isInteger(n) ? n : Number(n.toPrecision(10)))

/** How a later message differs from an earlier one; empty: it says the same. */
export function difference(a?: PastMessage, b?: PastMessage): string {
  if (!a || !b) return a === b ? '' : 'new'
  if (a.time === b.time) return ''
  if ([a, b].some((m) => m.payload === undefined && m.payload_base64 === undefined)) return 'another message' // too large to be here
  if (textOf(a) === textOf(b)) return ''
  const before = numbersOf(a)
  const steps = [...numbersOf(b)].flatMap(([path, n]) => {
    const step = n - (before.get(path) ?? n)
    return step ? [`${path} ${step > 0 ? '+' : '−'}${figure(Math.abs(step))}`.trim()] : []
  })
  return steps.join(', ') || 'changed'
}

/** RFC 4180. Any device may have written a cell, so one that a spreadsheet would run as a formula gets an apostrophe before it. */
export function csv(rows: (string | number | undefined)[][]): string {
  const cell = (v: string | number = '') => {
    const text = /^[=+\-@\t\r]/.test(String(v)) && !decimal.test(String(v)) ? `'${v}` : String(v)
    return /[",;\t\r\n]/.test(text) ? `"${text.replaceAll('"', '""')}"` : text
  }
  return rows.map((row) => row.map((v) => cell(v)).join(',') + '\n').join('')
}

/** Copies rows with a heading, and says so. Browsers let pages by plain HTTP from other machines have no clipboard: they get a file. */
export async function copyRows(rows: (string | number | undefined)[][]): Promise<string> {
  const text = csv(rows), what = `${count(rows.length - 1)} ${rows.length === 2 ? 'row' : 'rows'}`
  try {
    await navigator.clipboard.writeText(text)
    return `${what} copied.`
  } catch {
    const link = Object.assign(document.createElement('a'), { href: URL.createObjectURL(new Blob([text], { type: 'text/csv' })), download: 'history.csv' })
    link.click()
    setTimeout(() => URL.revokeObjectURL(link.href), 60_000)
    return `The browser allows no copying here: ${what} saved as history.csv.`
  }
}
