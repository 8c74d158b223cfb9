// Lazy loading of views, which keeps the initial download small.
import type { FunctionComponent } from 'preact'
import { useEffect, useState } from 'preact/hooks'
import type { Route } from './route'
import { Head, Loading } from './ui'

type View = FunctionComponent<{ route: Route }>

/** Returns a view that loads its code on first use. The heading stays mounted during loading so that it keeps keyboard focus. */
export function onDemand(title: string, load: () => Promise<View>): View {
  let Loaded: View | undefined
  return ({ route }) => {
    const [outcome, set] = useState('')
    useEffect(() => { load().then((view) => { Loaded = view; set('loaded') }, () => set('failed')) }, [])
    const failed = <p class="trouble" role="alert">Failed to load this view. The node is unreachable or its version has changed. <button type="button" onClick={() => location.reload()}>Reload page</button></p>
    return <><Head title={title} />{Loaded ? <Loaded route={route} /> : outcome ? failed : <Loading />}</>
  }
}
