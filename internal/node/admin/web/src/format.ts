// Formats numbers, sizes and times for display. Times use the browser's time zone.

const whole = new Intl.NumberFormat('en')
const short = new Intl.NumberFormat('en', { notation: 'compact', maximumSignificantDigits: 3 })

export const count = (n: number) => whole.format(Math.round(n))

/** Formats a number with at most four digits: 0.25, 12, 1,234, 1.23M. */
export const brief = (n: number) => (n >= 10_000 ? short.format(n) : n >= 100 || Number.isInteger(n) ? count(n) : String(Number(n.toPrecision(n < 1 ? 1 : 2))))

export function bytes(n: number): string {
  const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB']
  let i = 0
  while (n >= 1000 && i < units.length - 1) {
    n /= 1024
    i++
  }
  return `${i === 0 || n >= 100 ? Math.round(n) : n.toFixed(1)} ${units[i]}`
}

export const rate = (n: number) => brief(n) + '/s'
export const byteRate = (n: number) => bytes(n) + '/s'

/** Formats a duration given in milliseconds. */
export const wait = (ms: number) => (ms < 1000 ? `${ms < 1 ? Number(ms.toPrecision(2)) : brief(ms)} ms` : `${brief(ms / 1000)} s`)

/** Formats a duration given in seconds with its two largest units, such as "3 d 4 h". */
export function duration(seconds: number): string {
  const units: [string, number][] = [['d', 86400], ['h', 3600], ['min', 60], ['s', 1]]
  let rest = Math.max(0, Math.round(seconds))
  const i = units.findIndex(([, size]) => rest >= size)
  if (i < 0) return '0 s'
  const parts = units.slice(i, i + 2).map(([unit, size]) => {
    const n = Math.floor(rest / size)
    rest -= n * size
    return n ? `${n} ${unit}` : ''
  })
  return parts.filter(Boolean).join(' ')
}

const clock = new Intl.DateTimeFormat('en-GB', { hour: '2-digit', minute: '2-digit', second: '2-digit' })
const day = new Intl.DateTimeFormat('en-GB', { day: 'numeric', month: 'short', hour: '2-digit', minute: '2-digit' })
const date = new Intl.DateTimeFormat('en-GB', { dateStyle: 'medium', timeStyle: 'short' })
const full = new Intl.DateTimeFormat('en-GB', { dateStyle: 'full', timeStyle: 'long' })

export const shortTime = (t: Date) => (t.toDateString() === new Date().toDateString() ? clock : t.getFullYear() === new Date().getFullYear() ? day : date).format(t)
export const fullDate = (t: Date) => date.format(t)
export const fullTime = (t: Date) => full.format(t)

/** Capitalizes an API message, unless it starts with a name such as rules.yaml or n3, and adds a final period if it has none. */
export const sentence = (s: string) => s.replace(/^[a-z](?=[a-z]*,? )/, (first) => first.toUpperCase()) + (/[.!?]$/.test(s) ? '' : '.')

/** Formats a count with its noun, such as "1 message" or "2 messages". */
export const plural = (n: number, noun: string) => `${count(n)} ${noun}${n === 1 ? '' : 's'}`
