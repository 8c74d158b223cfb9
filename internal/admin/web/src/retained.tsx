// Retained messages, as the tree of their topics: a level at a time.
import { ask, withQuery } from './client'
import { useData, useList } from './data'
import { count } from './format'
import { useMay } from './me'
import { Payload, type Properties, UserProperties } from './messages'
import { Further } from './queues'
import { href, type Route } from './route'
import { Trail } from './tree'
import { Ask, Field, Table, text, Time, Trouble } from './ui'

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
  const may = useMay()
  const under = route.query.get('under') ?? '' // ends in a slash, but at the root
  const after = route.query.get('after') ?? ''
  const topic = route.query.get('topic') ?? undefined
  const { data, failure } = useList<Level>(withQuery('retained', { under, after, limit: 100 }), 100, 5)
  return (
    <>
      <div class="head">
        <Trail under={under} to={(under) => href(here, { under })} />
        {may('operator') && <Clear under={under} />}
      </div>
      <Trouble failure={failure} />
      <div class={topic === undefined ? undefined : 'beside'}>
        <div>
          {(data || !failure) && (
            <Table
              label="Topics" rows={data?.items} id={(l) => l.topic}
              columns={[
                { head: 'Level', cell: (l) => (l.below ? <a class="mono" href={href(here, { under: l.topic + '/' })}>{l.level || '(empty)'} /</a> : <span class="mono">{l.level || '(empty)'}</span>) },
                { head: 'Retained message', cell: (l) => (l.retained ? <a href={href(here, { under, after, topic: l.topic })} aria-current={l.topic === topic || undefined}>Show</a> : <span class="zero">–</span>) },
              ]}
              empty={!under ? <>No message is retained. One that is published with the flag retain stays here for whoever subscribes later: <code>millrace pub -r -q 1 lamp on</code></> : 'Nothing below this level any more.'}
            />
          )}
          <Further after={after} next={data?.next} path={here} keep={{ under }} />
        </div>
        {topic !== undefined && <OneMessage topic={topic} />}
      </div>
    </>
  )
}

function OneMessage({ topic }: { topic: string }) {
  const may = useMay()
  const { data: m, failure } = useData<Retained>('retained/message?topic=' + encodeURIComponent(topic), 3)
  return (
    <section aria-label="Retained message">
      <h2 class="mono">{topic}</h2>
      <Trouble failure={failure} />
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
            <a href={href(['topics'], { topic })}>What it said before</a>
            <a href={href(['clients'], { topic })}>Who gets this topic</a>
            {may('operator') && <a href={href(['explain'], { topic })}>Trace it</a>}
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
    <Ask
      label="Clear…" title="Clear retained messages" verb="Clear" danger typed="clear"
      run={async (form) => {
        let n = 0
        for (;;) {
          const r = await ask<Cleared>('DELETE', 'retained?filter=' + encodeURIComponent(text(form, 'filter')))
          n += r.cleared
          if (!r.left) return `${count(n)} retained messages cleared.`
        }
      }}
    >
      <Field label="Topic filter" hint="Every retained message that it matches goes, for good. Subscribers are not told."><input name="filter" required defaultValue={under && under + '#'} placeholder="plant/#" autocomplete="off" autocapitalize="none" spellcheck={false} /></Field>
    </Ask>
  )
}
