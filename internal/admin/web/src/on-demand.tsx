// Views whose code is loaded when somebody goes there, so that the first page need not wait for it.
import type { FunctionComponent } from 'preact'
import { useEffect, useState } from 'preact/hooks'
import type { Route } from './route'
import { Head, Waiting } from './ui'

type View = FunctionComponent<{ route: Route }>

/** The heading is there at once, and stays: it has the focus of who came by the keyboard. */
export function onDemand(title: string, load: () => Promise<View>): View {
  let Loaded: View | undefined
  return ({ route }) => {
    const [outcome, set] = useState('')
    useEffect(() => { load().then((view) => { Loaded = view; set('loaded') }, () => set('failed')) }, [])
    const failed = <p class="trouble" role="alert">This view could not be loaded: the node is away, or has another version now. <button type="button" onClick={() => location.reload()}>Load the page again</button></p>
    return <><Head title={title} />{Loaded ? <Loaded route={route} /> : outcome ? failed : <Waiting />}</>
  }
}
