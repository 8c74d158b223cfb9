// Data loading and polling. Views that request the same path share one Source, which polls only while a view uses it.
import { useEffect, useState } from 'preact/hooks'
import { callApi, collect, currentLink, Failure, type Link, type Page, watchLink } from './client'

class Source<T> {
  value?: T
  failure?: Failure
  loaded = 0
  private watchers = new Map<() => void, number>() // maps each callback to its polling interval in seconds; 0 disables polling
  private timer = 0
  private request?: AbortController

  constructor(private load: (signal: AbortSignal) => Promise<T>) {}

  watch(f: () => void, seconds: number): () => void {
    this.watchers.set(f, seconds)
    if (!this.request) void this.refresh()
    return () => {
      this.watchers.delete(f)
      if (this.watchers.size > 0) return
      clearTimeout(this.timer)
      this.request?.abort()
      this.request = undefined
    }
  }

  get watched() { return this.watchers.size > 0 }

  async refresh() {
    clearTimeout(this.timer)
    this.request?.abort()
    const request = (this.request = new AbortController())
    try {
      const value = await this.load(request.signal)
      if (request.signal.aborted) return
      this.value = value
      this.loaded = Date.now()
      this.failure = undefined
    } catch (e) {
      if (request.signal.aborted) return
      this.failure = e instanceof Failure ? e : new Failure(String(e), 0)
      if (this.failure.status === 404) this.value = undefined
      if (this.value !== undefined) this.failure.shownFrom = new Date(this.loaded)
    }
    this.request = undefined
    for (const f of [...this.watchers.keys()]) f()
    this.schedule()
  }

  private schedule() {
    let seconds = Math.min(...[...this.watchers.values()].filter((s) => s > 0))
    if (this.failure?.code === 'lost' || this.failure?.status === 503) seconds = Math.min(seconds, 2)
    if (Number.isFinite(seconds) && !document.hidden) this.timer = window.setTimeout(() => void this.refresh(), seconds * 1000)
  }
}

const sources = new Map<string, Source<unknown>>()

/** Reloads all data in use. Called after an action, a login or a reconnect, and when the tab becomes visible. */
export function refresh() {
  for (const [path, s] of sources) {
    if (s.watched) void s.refresh()
    else sources.delete(path) // unused data would be stale by the time a view needs it
  }
}

document.addEventListener('visibilitychange', () => { if (!document.hidden) refresh() })
let before = currentLink()
watchLink((l) => {
  const back = (before.lost && !l.lost) || (before.loginReason !== undefined && l.loginReason === undefined)
  before = l
  if (back) setTimeout(refresh)
})

export interface Data<T> {
  data?: T
  failure?: Failure
  loaded?: number // Unix time in milliseconds when data was received
}

function useSource<T>(key: string | undefined, seconds: number, load: (signal: AbortSignal) => Promise<T>): Data<T> {
  const [, draw] = useState(0)
  const source = key === undefined ? undefined : ((sources.get(key) ?? new Source(load)) as Source<T>)
  if (source) sources.set(key!, source as Source<unknown>)
  useEffect(() => source?.watch(() => draw((n) => n + 1), seconds), [source, seconds])
  return { data: source?.value, failure: source?.failure, loaded: source?.loaded }
}

/** Returns the response to a GET request, polled at the given interval in seconds (0 loads once). An undefined path loads nothing. */
export const useData = <T>(path: string | undefined, seconds = 0) => useSource<T>(path, seconds, (signal) => callApi<T>('GET', path!, undefined, signal))

/** Like useData, but for a paginated list. Fetches pages until it has the wanted number of items. */
export const useList = <T>(path: string | undefined, want: number, seconds = 0) =>
  useSource<Page<T>>(path && `${want} ${path}`, seconds, (signal) => collect<T>(path!, want, signal))

export function useLink(): Link {
  const [link, set] = useState(currentLink)
  useEffect(() => watchLink(set), [])
  return link
}
