// Topics: what each of them said at any moment that the history knows, and what is retained.
import { sentence } from './format'
import { Gaps, Numbers, TopicHead, TopicMessages, useMessages, usePaths } from './one-topic'
import { mainPath } from './payload'
import { mostSeries, Plot, type Series } from './plot'
import { RetainedTopics } from './retained'
import { href, type Query, type Route, setQuery } from './route'
import { around, moment, queryOf, stretchOf, TimeBar, useMoments } from './timebar'
import { TopicTree, useTree } from './tree'
import { announce, Tabs, Trouble, Waiting } from './ui'

export function Topics({ route }: { route: Route }) {
  const retained = route.path[1] === 'retained'
  return (
    <>
      <Tabs label="Topics" current={retained ? 'retained' : 'said'} items={[['said', 'What was said', href(['topics'])], ['retained', 'Retained', href(['topics', 'retained'])]]} />
      {retained ? <RetainedTopics route={route} /> : <Past route={route} />}
    </>
  )
}

/** What an address says is to be plotted; undefined: it leaves that open, or was typed by hand. */
function seriesIn(text: string | null): Series[] | undefined {
  try {
    return (JSON.parse(text!) as unknown[][]).slice(0, mostSeries).map(([topic, path]) => [String(topic), String(path ?? '')])
  } catch {
    return undefined
  }
}

function Past({ route }: { route: Route }) {
  const given = (name: string) => route.query.get(name) ?? ''
  const scope = { under: given('under'), contains: given('contains'), after: given('after') }, topic = given('topic') || undefined
  const [moments, move] = useMoments(route)
  const { data: seen, failure, stale } = useTree(scope, moments)
  const messages = useMessages(failure?.status === 409 ? undefined : topic, moments.at)
  const paths = usePaths(topic, messages.list)
  if (failure?.status === 409) return <><Off /><RetainedTopics route={route} /></>
  if (!seen) return failure?.code === 'indexing' ? <p class="quiet" role="status">{sentence(failure.message)}</p> : failure ? <Trouble failure={failure} /> : <Waiting />

  const now = () => Date.now() + seen.ahead, since = Date.parse(seen.since ?? '') || Infinity
  const stretch = stretchOf(moments, since, now())
  const go = (at: number) => move(at >= stretch[0] && at <= stretch[1] ? { ...moments, at } : around({ ...moments, at }, now()))
  // Until somebody picks numbers, the plot has one of the topic that is looked at.
  const picked = seriesIn(route.query.get('plot')), main = mainPath(paths)
  const plotted: Series[] = picked ?? (topic !== undefined && main !== undefined ? [[topic, main]] : [])
  const plot = (list: Series[]) => (list.length > mostSeries ? announce(`A plot has ${mostSeries} lines at most.`) : setQuery({ ...queryOf(moments), plot: JSON.stringify(list) }))
  const link = (change: Query) => href(['topics'], { ...scope, topic, ...queryOf(moments), plot: picked?.length ? given('plot') : undefined, ...change })
  return (
    <div class="past">
      <TimeBar moments={moments} move={move} since={since} now={now} />
      <Trouble failure={failure} />
      {seen.since && (moments.at ?? since) < since && <p class="quiet">That is before the history begins, at {moment(since)}. <button type="button" class="link" onClick={() => go(since)}>Go there</button></p>}
      <div class="split">
        <TopicTree seen={seen} stale={stale} scope={scope} topic={topic} link={link} plotted={plotted} plot={plot} />
        {(topic !== undefined || plotted.length > 0) && (
          <section aria-label={topic ?? 'Plot'}>
            {topic !== undefined && <TopicHead topic={topic} close={link({ topic: undefined })} />}
            {topic !== undefined && <Gaps topic={topic} from={Math.max(stretch[0], since)} end={moments.end} />}
            {topic !== undefined && <Numbers topic={topic} paths={paths} plotted={plotted} plot={plot} />}
            {plotted.length > 0 && <Plot series={plotted} plot={plot} stretch={stretch} moments={moments} go={go} />}
            {topic !== undefined && <TopicMessages topic={topic} messages={messages} from={stretch[0]} end={moments.end} go={go} />}
          </section>
        )}
      </div>
    </div>
  )
}

function Off() {
  return (
    <div class="empty">
      This node does not remember what was published, so here are the retained messages alone. To see what any topic said at any moment, start it
      with <code>millrace serve --set history.enabled=true</code>, or say so in the configuration:
      <pre>{'history:\n  enabled: true'}</pre>
    </div>
  )
}
