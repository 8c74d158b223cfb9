// The admin API client (docs/reference/admin-api.md): requests, authentication and connection status. Paths are relative to the dashboard URL,
// so the dashboard works behind a reverse proxy under any path prefix.
import type { components } from 'millrace-api'

/** The description allows null for every list. The node omits an optional list, and sends the others even if they are empty. */
type WithoutNull<T> = T extends object ? { [K in keyof T]: WithoutNull<Exclude<T[K], null>> } : T

/** A type of the API's OpenAPI description. */
export type Schema<Name extends keyof components['schemas']> = WithoutNull<components['schemas'][Name]>

/** An error from a failed API request. The status is 0 if there was no HTTP response. */
export class Failure extends Error {
  shownFrom?: Date // time of the older data that the view still shows

  constructor(message: string, readonly status: number, readonly code = '') {
    super(message)
  }
}

export interface Page<T> {
  items: T[]
  next?: string
  missing?: string[] // cluster nodes that did not respond
}

/** The connection and login status, shared by all requests. Each change creates a new object. */
export interface Link {
  lost?: Date // time when the node became unreachable
  loginReason?: string // set when a login is required; holds the error to show, which may be empty
  unconfirmed?: string // cluster nodes that did not confirm a change; set until the warning is dismissed
}

let link: Link = {}
const linkWatchers = new Set<(l: Link) => void>()

export const currentLink = () => link
export function watchLink(f: (l: Link) => void): () => void {
  linkWatchers.add(f)
  return () => { linkWatchers.delete(f) }
}

function setLink(next: Link) {
  if (next.lost?.getTime() === link.lost?.getTime() && next.loginReason === link.loginReason && next.unconfirmed === link.unconfirmed) return
  link = next
  for (const f of [...linkWatchers]) f(link)
}

export const dismissUnconfirmed = () => setLink({ ...link, unconfirmed: undefined })

const key = 'millrace-token'

const token = () => sessionStorage.getItem(key) ?? localStorage.getItem(key)

/** Stores the token for this tab, or across browser sessions if stay is true. */
export function signIn(given: string, stay: boolean) {
  signOut()
  ;(stay ? localStorage : sessionStorage).setItem(key, given)
  setLink({})
}

export function signOut() {
  sessionStorage.removeItem(key)
  localStorage.removeItem(key)
}

/** Reads the single sign-on result from the URL fragment. Stores the token on success, and returns the error message or ''. */
export function completeSignOn(): string {
  const [path, query] = location.hash.split('?')
  if (path !== '#sign-on') return ''
  const v = new URLSearchParams(query)
  history.replaceState(null, '', '#/')
  const given = v.get('token')
  if (given) signIn(given, false)
  return v.get('error') ?? ''
}

export const hasToken = () => token() !== null

/** Returns the time limit of a request in seconds. Every view polls the overview, which thus detects a frozen node. The other limits exceed the node's own. */
const timeLimit = (method: string, path: string) => (method !== 'GET' ? 135 : path.startsWith('overview') ? 7 : 35)

async function request(method: string, path: string, body: unknown, signal?: AbortSignal): Promise<Response> {
  const headers: Record<string, string> = {}
  const given = token()
  if (given) headers.Authorization = 'Bearer ' + given
  if (body !== undefined) headers['Content-Type'] = 'application/json'
  const timeout = AbortSignal.timeout(1000 * timeLimit(method, path))
  let r: Response
  try {
    r = await fetch('api/v1/' + path, { method, headers, signal: signal ? AbortSignal.any([signal, timeout]) : timeout, body: body === undefined ? undefined : JSON.stringify(body), cache: 'no-store' })
  } catch (e) {
    if (signal?.aborted) throw e
    setLink({ ...link, lost: link.lost ?? new Date() })
    throw new Failure(timeout.aborted ? 'The node does not respond.' : 'The node is unreachable.', 0, method === 'GET' ? 'lost' : 'unknown')
  }
  setLink({ ...link, lost: undefined, unconfirmed: r.headers.get('Millrace-Unconfirmed-Nodes') ?? link.unconfirmed })
  if (r.ok) return r
  const answer = await r.json().catch(() => undefined)
  if (r.status === 401) setLink({ ...link, loginReason: given ? 'The token is invalid or has expired.' : '' })
  throw new Failure(answer?.error ?? `Received ${r.status} ${r.statusText} without a JSON body. Check any proxy between the browser and the node.`, r.status, answer?.code)
}

/** Sends an API request and returns the decoded response. The path is relative to /api/v1/. Throws a Failure on error. */
export async function callApi<T>(method: string, path: string, body?: unknown, signal?: AbortSignal): Promise<T> {
  const r = await request(method, path, body, signal)
  if (r.status === 204) return undefined as T
  try {
    return (await r.json()) as T
  } catch (e) {
    if (signal?.aborted) throw e
    throw new Failure('The response is incomplete or is not valid JSON. Check any proxy between the browser and the node.', r.status)
  }
}

/** Fetches pages until it has the wanted number of items or the list ends. A short page is not necessarily the last page. */
export async function collect<T>(path: string, want: number, signal?: AbortSignal): Promise<Page<T>> {
  const cursor = /^(queues\/[^/]+|shared-groups)\/messages/.test(path) ? 'offset' : 'after'
  const items: T[] = []
  for (;;) {
    const page = await callApi<Page<T>>('GET', path, undefined, signal)
    items.push(...page.items)
    if (!page.next || items.length >= want) return { items, next: page.next, missing: page.missing }
    path = withQuery(path, { [cursor]: page.next, limit: Math.min(1000, want - items.length) })
  }
}

/** Sets query parameters on a path. An empty or undefined value removes the parameter. */
export function withQuery(path: string, set: Record<string, string | number | undefined>): string {
  const [bare, query] = path.split('?')
  const v = new URLSearchParams(query)
  for (const [name, value] of Object.entries(set)) {
    if (value === undefined || value === '') v.delete(name)
    else v.set(name, String(value))
  }
  const text = v.toString()
  return text ? `${bare}?${text}` : bare
}

/** Joins URL-encoded segments into a path. */
export const pathOf = (...segments: (string | number)[]) => segments.map((s) => encodeURIComponent(s)).join('/')

/** Like pathOf, for a path with a client ID. A browser would remove the segments . and .., so they get the prefix that the API ignores. */
export const clientPath = (...segments: string[]) => pathOf(...segments.map((s) => (/^\.\.?$/.test(s) ? '\0' + s : s)))
