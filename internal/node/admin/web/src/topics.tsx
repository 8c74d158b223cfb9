// The topics view: message history at any point in time, and retained messages.
import { sentence } from './format'
import { Gaps, Numbers, TopicHead, TopicMessages, useMessages, usePaths } from './one-topic'
import { mainPath } from './payload'
import { maxSeries, Plot, type Series } from './plot'
import { RetainedTopics } from './retained'
import { href, type Query, type Route, selectedTenant, setQuery } from './route'
import { rootOf } from './tenancy'
import { around, moment, queryOf, rangeOf, TimeBar, useMoments } from './timebar'
import { TopicTree, useTree } from './tree'
import { announce, ErrorMessage, Loading, Tabs } from './ui'

export function Topics({ route }: { route: Route }) {
  const retained = route.path[1] === 'retained'
  return (
    <>
      <Tabs label="Topics" current={retained ? 'retained' : 'said'} items={[['said', 'Message history', href(['topics'])], ['retained', 'Retained messages', href(['topics', 'retained'])]]} />
      {retained ? <RetainedTopics route={route} /> : <MessageHistory route={route} />}
    </>
  )
}

/** Parses the plot parameter of the URL. Returns undefined if it is missing or malformed. */
function seriesIn(text: string | null): Series[] | undefined {
  try {
    return (JSON.parse(text!) as unknown[][]).slice(0, maxSeries).map(([topic, path]) => [String(topic), String(path ?? '')])
  } catch {
    return undefined
  }
}

function MessageHistory({ route }: { route: Route }) {
  const given = (name: string) => route.query.get(name) ?? ''
  const scope = { under: given('under') || rootOf(selectedTenant()), contains: given('contains'), after: given('after') }, topic = given('topic') || undefined
  const [moments, move] = useMoments(route)
  const { data: seen, failure, stale } = useTree(scope, moments)
  const messages = useMessages(failure?.status === 409 ? undefined : topic, moments.at)
  const paths = usePaths(topic, messages.list)
  if (failure?.status === 409) return <><HistoryDisabled /><RetainedTopics route={route} /></>
  if (!seen) return failure?.code === 'indexing' ? <p class="quiet" role="status">{sentence(failure.message)}</p> : failure ? <ErrorMessage failure={failure} /> : <Loading />

  const now = () => Date.now() + seen.ahead, since = Date.parse(seen.since ?? '') || Infinity
  const timeRange = rangeOf(moments, since, now())
  const go = (at: number) => move(at >= timeRange[0] && at <= timeRange[1] ? { ...moments, at } : around({ ...moments, at }, now()))
  // Until the user selects fields, plot the default field of the selected topic.
  const picked = seriesIn(route.query.get('plot')), main = mainPath(paths)
  const plotted: Series[] = picked ?? (topic !== undefined && main !== undefined ? [[topic, main]] : [])
  const plot = (list: Series[]) => (list.length > maxSeries ? announce(`A plot can show at most ${maxSeries} series.`) : setQuery({ ...queryOf(moments), plot: JSON.stringify(list) }))
  const link = (change: Query) => href(['topics'], { ...scope, topic, ...queryOf(moments), plot: picked?.length ? given('plot') : undefined, ...change })
  return (
    <div class="past">
      <TimeBar moments={moments} move={move} since={since} now={now} />
      <ErrorMessage failure={failure} />
      {seen.since && (moments.at ?? since) < since && <p class="quiet">The selected time is before the start of the history at {moment(since)}. <button type="button" class="link" onClick={() => go(since)}>Go to start</button></p>}
      <div class="split">
        <TopicTree seen={seen} stale={stale} scope={scope} topic={topic} link={link} plotted={plotted} plot={plot} />
        {(topic !== undefined || plotted.length > 0) && (
          <section aria-label={topic ?? 'Plot'}>
            {topic !== undefined && <TopicHead topic={topic} close={link({ topic: undefined })} />}
            {topic !== undefined && <Gaps topic={topic} from={Math.max(timeRange[0], since)} end={moments.end} />}
            {topic !== undefined && <Numbers topic={topic} paths={paths} plotted={plotted} plot={plot} />}
            {plotted.length > 0 && <Plot series={plotted} plot={plot} timeRange={timeRange} moments={moments} go={go} />}
            {topic !== undefined && <TopicMessages topic={topic} messages={messages} from={timeRange[0]} end={moments.end} go={go} />}
          </section>
        )}
      </div>
    </div>
  )
}

function HistoryDisabled() {
  return (
    <div class="empty">
      Message history is disabled on this node, so only retained messages are shown. To enable it, start the node
      with <code>millrace serve --set history.enabled=true</code>, or add this to the configuration file:
      <pre>{'history:\n  enabled: true'}</pre>
    </div>
  )
}
