// Payload helpers: one-line summaries, numeric field extraction and CSV export.
import { count } from './format'
import type { Metric, PastMessage } from './past'

export const nameOf = (m: Metric) => m.name || `alias ${m.alias ?? '?'}`
export const valueOf = (m: Metric) => (typeof m.value === 'string' ? m.value : JSON.stringify(m.value)) + (m.unit ? ' ' + m.unit : '')

/** Returns the full payload as text. */
export const textOf = (m: PastMessage) => m.sparkplug?.metrics.map((x) => `${nameOf(x)}=${valueOf(x)}`).join(', ') ?? m.payload ?? m.payload_base64 ?? ''

/** Returns the start of the payload for display on one line. */
export const summary = (m: PastMessage) => (m.payload_base64 && !m.sparkplug ? `${count(atob(m.payload_base64).length)} bytes (binary)` : textOf(m).slice(0, 300))

const decimal = /^\s*[-+]?(\d+(\.\d*)?|\.\d+)(e[-+]?\d+)?\s*$/i
export const maxNumbers = 500 // maximum number of numeric fields per message
const known = new WeakMap<PastMessage, Map<string, number>>()

/** Returns the numeric fields of a payload by path, such as tank.level or phases.0. A bare number has the empty path. Booleans count as 1 and 0. */
export function numbersOf(m: PastMessage): Map<string, number> {
  const found = known.get(m) ?? new Map<string, number>()
  if (known.has(m)) return found
  known.set(m, found)
  const add = (path: string, v: unknown, depth: number) => {
    if (found.size >= maxNumbers || depth > 8 || v === null) return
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

/** Returns the fields of numbersOf as the payload spells them, because a conversion would round long numbers and drop leading zeros. */
export function spellingsOf(m: PastMessage): Map<string, string> {
  const found = new Map([...numbersOf(m)].map(([path, n]) => [path, String(n)]))
  const add = (path: string, v: unknown) => {
    if (v && typeof v === 'object') for (const [key, member] of Object.entries(v)) add(path ? `${path}.${key}` : key, member)
    else if (typeof v === 'string' && found.has(path)) found.set(path, v)
  }
  const keepSource = (_: string, v: unknown, context?: { source?: string }) => (typeof v === 'number' ? context?.source ?? v : v)
  if (m.sparkplug) for (const x of m.sparkplug.metrics) add(nameOf(x), x.value)
  else if (found.size > 0 && /^\s*[[{]/.test(m.payload!)) add('', JSON.parse(m.payload!, keepSource))
  return found
}

/** Returns the encoding of textOf. */
export const encodingOf = (m?: PastMessage) => m && (m.sparkplug ? 'sparkplug' : m.payload_base64 === undefined ? 'text' : 'base64')

/** Returns the numeric field paths found in any of the messages, because devices may send only the fields that changed. */
export const pathsOf = (list: PastMessage[]) => [...new Set(list.flatMap((m) => [...numbersOf(m).keys()]))].slice(0, maxNumbers)

/** Returns the field to plot by default, preferring fields that are not timestamps, IDs or sequence numbers. */
export const mainPath = (paths: string[]): string | undefined => paths.find((p) => !/(^|\.)(time|timestamp|ts|t|id|seq|bdseq)$/i.test(p)) ?? paths[0]

/** Formats a number without floating-point rounding noise. */
export const figure = (n: number) => String(Number.isInteger(n) ? n : Number(n.toPrecision(10)))

/** Describes how the later message b differs from the earlier message a. Returns '' if the payloads are equal. */
export function difference(a?: PastMessage, b?: PastMessage): string {
  if (!a || !b) return a === b ? '' : 'new'
  if (a.time === b.time) return ''
  if ([a, b].some((m) => m.payload === undefined && m.payload_base64 === undefined)) return 'different message' // the API omitted a large payload
  if (textOf(a) === textOf(b)) return ''
  const before = numbersOf(a)
  const steps = [...numbersOf(b)].flatMap(([path, n]) => {
    const step = n - (before.get(path) ?? n)
    return step ? [`${path} ${step > 0 ? '+' : '−'}${figure(Math.abs(step))}`.trim()] : []
  })
  return steps.join(', ') || 'changed'
}

/** Encodes rows as CSV (RFC 4180). Payloads are untrusted, so a cell that a spreadsheet would run as a formula is prefixed with an apostrophe. */
export function csv(rows: (string | number | undefined)[][]): string {
  const cell = (v: string | number = '') => {
    const text = /^[=+\-@\t\r]/.test(String(v)) && !decimal.test(String(v)) ? `'${v}` : String(v)
    return /[",;\t\r\n]/.test(text) ? `"${text.replaceAll('"', '""')}"` : text
  }
  return rows.map((row) => row.map((v) => cell(v)).join(',') + '\n').join('')
}

/** Copies rows, header first, as CSV and returns a status message. Downloads a file if the clipboard is unavailable, as on remote plain HTTP. */
export async function copyRows(rows: (string | number | undefined)[][]): Promise<string> {
  const text = csv(rows), what = `${count(rows.length - 1)} ${rows.length === 2 ? 'row' : 'rows'}`
  try {
    await navigator.clipboard.writeText(text)
    return `${what} copied.`
  } catch {
    const link = Object.assign(document.createElement('a'), { href: URL.createObjectURL(new Blob([text], { type: 'text/csv' })), download: 'history.csv' })
    link.click()
    setTimeout(() => URL.revokeObjectURL(link.href), 60_000)
    return `Clipboard unavailable: ${what} saved as history.csv.`
  }
}
