// What the history answers, and how it is asked while the moment keeps changing.
import { useEffect, useRef, useState } from 'preact/hooks'
import { ask, Failure, type Page, withQuery } from './client'
import type { Data } from './data'
import type { Properties } from './messages'

export interface Metric {
  name?: string
  alias?: number
  type?: string
  unit?: string
  value: unknown
}

export interface PastMessage {
  time: string
  topic: string
  client?: string
  qos: number
  retain?: boolean
  payload?: string
  payload_base64?: string
  properties?: Properties
  sparkplug?: { metrics: Metric[] }
}

export interface Branch {
  topic: string
  known: boolean
  below?: number
  message?: PastMessage
  omitted?: number
}

export interface Tree extends Page<Branch> {
  since?: string
  now: string
}

/** Times are milliseconds since 1970 in the page, and dates in addresses. */
export const iso = (ms?: number) => (ms === undefined ? undefined : new Date(ms).toISOString())
export const timeOf = (m: PastMessage) => Date.parse(m.time)

/**
 * Gives what load gives, anew when key changes and every so many seconds. Unlike useData it keeps what it has until there is more, and
 * lets a request end before it begins the next: else nothing would be seen while the time bar is dragged. stale: it is of an earlier key.
 */
export function useLatest<T>(key: string, seconds: number, load: (before?: T) => Promise<T>): Data<T> & { stale: boolean } {
  const [state, set] = useState<Data<T> & { key?: string }>({})
  const wanted = useRef({ key, seconds, load, wake: () => {} }).current
  Object.assign(wanted, { key, seconds, load })
  useEffect(() => wanted.wake(), [key])
  useEffect(() => {
    let ended = false, data: T | undefined
    const wake = () => wanted.wake()
    const run = async () => {
      while (!ended) {
        const { key } = wanted
        let failure: Failure | undefined
        try {
          data = await wanted.load(data)
        } catch (e) {
          failure = e instanceof Failure ? e : new Failure(String(e), 0)
        }
        if (ended) return
        set((old) => ({ data, failure, key: failure ? old.key : key }))
        if (key !== wanted.key) continue
        await new Promise<void>((resolve) => {
          wanted.wake = resolve
          if (!document.hidden) setTimeout(resolve, 1000 * (failure ? 2 : wanted.seconds))
        })
      }
    }
    void run()
    document.addEventListener('visibilitychange', wake)
    return () => { ended = true; wake(); document.removeEventListener('visibilitychange', wake) }
  }, [])
  return { ...state, stale: state.key !== key }
}

/** The messages of a topic from a time on and before another, the newest first; cut: there are older ones than so many. */
export async function messagesOf(topic: string, since: number | undefined, until: number | undefined, most: number) {
  const list: PastMessage[] = []
  let after: string | undefined, requests = 0
  do { // each has a MiB at most
    const page = await ask<Page<PastMessage>>('GET', withQuery('history/messages', { filter: topic, order: 'newest', since: iso(since), until: iso(until), after, limit: Math.min(1000, most - list.length) }))
    list.push(...page.items)
    after = page.next
  } while (after && list.length < most && ++requests < 32)
  return { list, cut: after !== undefined }
}

/** Of a topic, for a plot or as CSV. */
export const mostMessages = 20_000
