// Browses retained messages, one topic level at a time.
import { callApi, withQuery } from './client'
import { useData, useList } from './data'
import { count } from './format'
import { useHasRole } from './me'
import { Payload, type Properties, UserProperties } from './messages'
import { Pagination } from './queues'
import { href, type Route, selectedTenant } from './route'
import { globalTopic, localName, rootOf } from './tenancy'
import { Breadcrumbs } from './tree'
import { DialogButton, ErrorMessage, Field, Input, Table, text, Time } from './ui'

interface Level {
  level: string
  topic: string
  retained: boolean
  below: boolean
}

interface Retained {
  topic: string
  qos: number
  payload?: string
  payload_base64?: string
  properties?: Properties
  expires?: string
}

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
      <h2 class="mono">{localName(topic)}</h2>
      <ErrorMessage failure={failure} />
      {m && (
        <>
          <Payload m={m} />
          <dl class="pairs one">
            <div><dt>QoS</dt><dd>{m.qos}</dd></div>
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

interface Cleared {
  cleared: number
  left: boolean
}

function Clear({ under }: { under: string }) {
  return (
    <DialogButton
      label="Clear…" title={'Clear retained messages' + (selectedTenant() && ` of ${selectedTenant()}`)} verb="Clear" danger typed="clear"
      run={async (form) => {
        let n = 0
        for (;;) {
          const r = await callApi<Cleared>('DELETE', 'retained?filter=' + encodeURIComponent(globalTopic(text(form, 'filter'))))
          n += r.cleared
          if (!r.left) return `${count(n)} retained messages cleared.`
        }
      }}
    >
      <Field label="Topic filter" hint="Permanently deletes all retained messages that match this filter. Subscribers are not notified."><Input name="filter" required defaultValue={under && localName(under + '#')} placeholder="plant/#" /></Field>
    </DialogButton>
  )
}
