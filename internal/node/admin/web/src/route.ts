// Hash-based routing, such as #/queues/orders/messages?partition=1. Each view keeps its state in the URL, so that links can be shared.
import { useEffect, useState } from 'preact/hooks'
import { pathOf, withQuery } from './client'

export interface Route {
  path: string[] // decoded
  query: URLSearchParams
}

function read(): Route {
  const [path, query] = location.hash.replace(/^#\/?/, '').split('?')
  const segments = path.split('/').filter(Boolean)
  try {
    return { path: segments.map(decodeURIComponent), query: new URLSearchParams(query) }
  } catch {
    return { path: segments, query: new URLSearchParams(query) } // invalid percent-encoding, as in a hand-typed URL
  }
}

export function useRoute(): Route {
  const [route, set] = useState(read)
  useEffect(() => {
    let seen: string | undefined
    const changed = () => {
      if (seen !== location.hash) set(read())
      seen = location.hash
    }
    addEventListener('hashchange', changed)
    return () => removeEventListener('hashchange', changed)
  }, [])
  return route
}

export type Query = Record<string, string | number | undefined>

/** Returns the tenant that the current view is restricted to, or ''. */
export const selectedTenant = () => read().query.get('tenant') ?? ''

const tenantViews = /^(clients|queues|topics|access\/users)/

/** Returns the URL of a view. A view that has a tenant selector keeps the selected tenant, unless query sets another. */
export function href(path: (string | number)[], query: Query = {}): string {
  const to = pathOf(...path)
  return '#/' + withQuery(to, { tenant: tenantViews.test(to) ? selectedTenant() : '', ...query })
}

/** Updates query parameters of the current URL without adding a browser history entry. */
export function setQuery(query: Query) {
  location.replace('#' + withQuery(location.hash.slice(1) || '/', query))
  // The browser's event comes later. Input in between would apply to the old route and be lost.
  dispatchEvent(new Event('hashchange'))
}
