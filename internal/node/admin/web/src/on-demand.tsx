// Lazy loading of views, which keeps the initial download small.
import type { ComponentChildren, FunctionComponent } from 'preact'
import { useEffect, useState } from 'preact/hooks'
import type { Route } from './route'
import { Head, Loading } from './ui'

type View = FunctionComponent<{ route: Route }>

/**
 * Returns a view that loads its code on first use. The heading stays mounted during loading so that it keeps keyboard focus.
 * Without a title, the view has its own heading, which gets the focus once it is there. actions returns the controls next to the title.
 */
export function onDemand(title: string | undefined, load: () => Promise<View>, actions?: (route: Route) => ComponentChildren): View {
  let Loaded: View | undefined
  return ({ route }) => {
    const [outcome, set] = useState('')
    useEffect(() => { load().then((view) => { Loaded = view; set('loaded') }, () => set('failed')) }, [])
    useEffect(() => { if (!title && outcome && document.activeElement === document.body) document.querySelector<HTMLElement>('h1')?.focus({ preventScroll: true }) }, [outcome])
    const failed = <p class="trouble" role="alert">Failed to load this view. The node is unreachable or its version has changed. <button type="button" onClick={() => location.reload()}>Reload page</button></p>
    return <>{title && <Head title={title}>{actions?.(route)}</Head>}{Loaded ? <Loaded route={route} /> : outcome ? failed : <Loading />}</>
  }
}
