// Browses retained messages, one topic level at a time.
import { callApi, collect, type Schema, withQuery } from './client'
import { useData, useList } from './data'
import { DialogButton, unconfirmed } from './dialog'
import { plural } from './format'
import { useHasRole } from './me'
import { Payload, UserProperties } from './messages'
import { Pagination } from './queues'
import { href, type Route, selectedTenant, setQuery } from './route'
import { globalTopic, localName, rootOf } from './tenancy'
import { Breadcrumbs } from './tree'
import { ErrorMessage, Field, Input, Table, text, Time } from './ui'

type Level = Schema<'Level'>
type Retained = Schema<'RetainedMessage'>

const here = ['topics', 'retained']

export function RetainedTopics({ route }: { route: Route }) {
  const hasRole = useHasRole()
  const under = route.query.get('under') || rootOf(selectedTenant()) // topic prefix with a trailing slash; empty at the root
  const after = route.query.get('after') ?? ''
  const topic = route.query.get('topic') ?? undefined
  const { data, failure } = useList<Level>(withQuery('retained', { under, after, limit: 100 }), 100, 5)
  return (
    <>
      <div class="head">
        <Breadcrumbs under={under} to={(under) => href(here, { under })} />
        {hasRole('operator') && <Clear under={under} />}
      </div>
      <ErrorMessage failure={failure} />
      <div class={topic === undefined ? undefined : 'beside'}>
        <div>
          {(data || !failure) && (
            <Table
              label="Topics" rows={data?.items} id={(l) => l.topic}
              columns={[
                { head: 'Topic level', cell: (l) => (l.below ? <a class="mono" href={href(here, { under: l.topic + '/' })}>{l.level || '(empty)'} /</a> : <span class="mono">{l.level || '(empty)'}</span>) },
                { head: 'Retained message', cell: (l) => (l.retained ? <a href={href(here, { under, after, topic: l.topic })} aria-current={l.topic === topic || undefined}>Show</a> : <span class="zero">–</span>) },
              ]}
              empty={!under ? <>No retained messages. To store a message for future subscribers, publish it with the retain flag: <code>millrace pub -r -q 1 lamp on</code></> : 'No retained messages under this topic level.'}
            />
          )}
          <Pagination after={after} next={data?.next} path={here} keep={{ under }} />
        </div>
        {topic !== undefined && <RetainedMessage topic={topic} />}
      </div>
    </>
  )
}

function RetainedMessage({ topic }: { topic: string }) {
  const hasRole = useHasRole()
  const { data: m, failure } = useData<Retained>('retained/message?topic=' + encodeURIComponent(topic), 3)
  return (
    <section aria-label="Retained message">
      <div class="head"><h2 class="mono">{localName(topic)}</h2>{m && hasRole('operator') && <Delete topic={topic} />}</div>
      <ErrorMessage failure={failure} />
      {m && (
        <>
          <Payload m={m} />
          <dl class="pairs one">
            <div><dt>QoS</dt><dd>{m.qos}</dd></div>
            {m.time && <div><dt>Published</dt><dd><Time at={m.time} /></dd></div>}
            {m.expires && <div><dt>Expires</dt><dd><Time at={m.expires} /></dd></div>}
            {m.properties?.content_type && <div><dt>Content type</dt><dd>{m.properties.content_type}</dd></div>}
          </dl>
          <UserProperties list={m.properties?.user} />
          <p class="more">
            <a href={href(['topics'], { topic })}>View message history</a>
            <a href={href(['clients'], { topic })}>View subscribers</a>
            {hasRole('operator') && <a href={href(['explain'], { topic })}>Trace topic</a>}
          </p>
        </>
      )}
    </section>
  )
}

type Cleared = Schema<'Cleared'>

const notice = 'Current subscribers receive an empty message.'

function Delete({ topic }: { topic: string }) {
  const remove = async () => {
    await callApi('DELETE', withQuery('retained', { filter: topic }))
    setQuery({ topic: undefined })
    return 'Retained message deleted.'
  }
  return <DialogButton label="Delete…" title={`Delete the retained message of ${localName(topic)}`} verb="Delete message" danger run={remove}><p>This cannot be undone. {notice}</p></DialogButton>
}

const maxCounted = 10_000

function Clear({ under }: { under: string }) {
  return (
    <DialogButton
      label="Clear…" title={'Clear retained messages' + (selectedTenant() && ` of ${selectedTenant()}`)} verb="Clear"
      run={async (form, { confirm, report }) => {
        const filter = globalTopic(text(form, 'filter'))
        if (!confirm) {
          const { items, next } = await collect(withQuery('retained/messages', { filter, payloads: 'false', limit: 1000 }), maxCounted)
          if (items.length === 0) return 'No retained message matches.'
          throw unconfirmed(`the change permanently deletes ${next ? 'at least ' : ''}${plural(items.length, 'retained message')}`)
        }
        for (let n = 0; ;) {
          const r = await callApi<Cleared>('DELETE', withQuery('retained', { filter }))
          const done = `${plural((n += r.cleared), 'retained message')} cleared.`
          if (!r.left || !report(done)) return done
        }
      }}
    >
      <Field label="Topic filter" hint={`Deletes all retained messages that match this filter. ${notice}`}><Input name="filter" required defaultValue={under && localName(under + '#')} placeholder="plant/#" /></Field>
    </DialogButton>
  )
}
