// Types of the message history API, and data loading that keeps up with a moving time slider.
import { useEffect, useRef, useState } from 'preact/hooks'
import { callApi, Failure, type Page, type Schema, withQuery } from './client'
import type { Data } from './data'

export type Metric = Schema<'Metric'>
export type PastMessage = Schema<'PastMessage'>
export type Branch = Schema<'PastTopic'>
export type Gap = Schema<'Gap'>
export type Tree = Schema<'TopicTree'>

/** Converts Unix milliseconds, which the dashboard uses internally, to the ISO 8601 form used in URLs. */
export const iso = (ms?: number) => (ms === undefined ? undefined : new Date(ms).toISOString())
export const timeOf = (m: PastMessage) => Date.parse(m.time!)

/**
 * Calls load when key changes and at the given interval in seconds. Unlike useData, it keeps the previous result until a new one arrives
 * and finishes each request before starting the next. Otherwise no data would appear while the time slider is dragged.
 * The stale flag is true while the result belongs to an earlier key.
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

/** Loads a limited number of a topic's messages between since and until, newest first. cut is true if older messages were omitted. */
export async function messagesOf(topic: string, since: number | undefined, until: number | undefined, most: number) {
  const list: PastMessage[] = []
  let after: string | undefined, requests = 0
  do { // each response holds at most 1 MiB
    const page = await callApi<Page<PastMessage>>('GET', withQuery('history/messages', { filter: topic, order: 'newest', since: iso(since), until: iso(until), after, limit: Math.min(1000, most - list.length) }))
    list.push(...page.items)
    after = page.next
  } while (after && list.length < most && ++requests < 32)
  return { list, cut: after !== undefined }
}

/** The maximum number of messages loaded per topic for a plot or a CSV export. */
export const maxMessages = 20_000
