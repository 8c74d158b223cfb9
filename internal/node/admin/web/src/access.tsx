// Access control: the permission test, users, ACL rules, bans, API keys and the audit log of the admin API.
import { useEffect, useRef } from 'preact/hooks'
import { Bans } from './bans'
import { callApi, type Failure, pathOf, type Schema, withQuery } from './client'
import { refresh, useData, useList } from './data'
import { type Attempt, Dialog, DialogButton, type DialogProps, EditorButton } from './dialog'
import { count, sentence } from './format'
import { Keys } from './keys'
import { useHasRole } from './me'
import { NodeFilter, nodeOf } from './nodes'
import { NameSearch, Pagination } from './queues'
import { ReasonText } from './refusals'
import { href, type Route, selectedTenant } from './route'
import { TenantFilter } from './tenancy'
import { ErrorMessage, Field, Head, Input, PartialNote, Table, Tabs, text, Time } from './ui'

export function Access({ route }: { route: Route }) {
  const tab = route.path[1] ?? 'test'
  const hasRole = useHasRole()
  const names: [string, string][] = [['test', 'Test permissions'], ['users', 'Users'], ['rules', 'ACL rules'], ['bans', 'Bans']]
  if (hasRole('admin')) names.push(['keys', 'API keys'], ['audit', 'Audit log'])
  return (
    <>
      <Head title="Access control">{tab === 'audit' && <NodeFilter route={route} />}{tab === 'users' && <TenantFilter path={route.path} />}</Head>
      <div>
        <Tabs label="Access control sections" current={tab} items={names.map(([name, title]) => [name, title, href(name === 'test' ? ['access'] : ['access', name])])} />
        {tab === 'test' && <Test route={route} />}
        {tab === 'users' && <Users route={route} />}
        {tab === 'rules' && <Rules line={Number(route.query.get('line'))} />}
        {tab === 'bans' && <Bans route={route} />}
        {tab === 'keys' && (hasRole('admin') ? <Keys /> : <div class="empty">Managing API keys requires the admin role.</div>)}
        {tab === 'audit' && <Audit route={route} />}
      </div>
    </>
  )
}

type Verdict = Schema<'Verdict'>

const verbs: [string, string][] = [['publish', 'Publish'], ['subscribe', 'Subscribe'], ['receive', 'Receive']]

function Test({ route }: { route: Route }) {
  const q = route.query
  const verb = verbs.find(([name]) => q.has(name))?.[0] ?? 'publish'
  const asked = q.has(verb)
  const { data: v, failure } = useData<Verdict>(asked ? 'access/test?' + q : undefined)
  return (
    <>
      <form
        class="filters bar" key={String(q)}
        onSubmit={(e) => {
          e.preventDefault()
          const form = new FormData(e.currentTarget)
          location.hash = href(['access'], { user: text(form, 'user'), client: text(form, 'client'), address: text(form, 'address'), [text(form, 'verb')]: text(form, 'topic') })
          refresh()
        }}
      >
        <Field label="Username"><Input name="user" defaultValue={q.get('user') ?? ''} /></Field>
        <Field label="Client ID"><Input name="client" defaultValue={q.get('client') ?? ''} placeholder="client" /></Field>
        <Field label="IP address"><Input name="address" defaultValue={q.get('address') ?? ''} placeholder="127.0.0.1" /></Field>
        <Field label="Action"><select name="verb">{verbs.map(([name, words]) => <option key={name} value={name} selected={name === verb}>{words}</option>)}</select></Field>
        <Field label="Topic"><Input name="topic" required defaultValue={q.get(verb) ?? ''} /></Field>
        <button class="main">Run test</button>
      </form>
      <ErrorMessage failure={failure} />
      {!asked && <p class="quiet">The result shows which ACL rule allows or denies the action. To share the result, copy the URL of this page.</p>}
      {v && (
        <div role="status">
          {v.login === 'no' && <p class="verdict"><b class="bad">Cannot log in.</b> {sentence(v.login_why!)}</p>}
          <p class="verdict">
            <b class={v.allowed ? '' : 'bad'}>{!v.allowed ? 'Denied' : v.part ? 'Partially allowed' : 'Allowed'}{v.login === 'no' && ' if it could log in'}.</b> {v.why && <ReasonText text={sentence(v.why)} />}
          </p>
          <p class="quiet">
            Tested with the client ID {q.get('client') ?? 'client'} from {q.get('address') ?? '127.0.0.1'}. {v.login === 'unknown' && `Whether the client can log in is unknown: ${v.login_why}.`}
          </p>
        </div>
      )}
    </>
  )
}

type User = Schema<'Account'>

function Users({ route }: { route: Route }) {
  const hasRole = useHasRole()
  const after = route.query.get('after') ?? ''
  const search = route.query.get('search') ?? ''
  const { data, failure } = useList<User>(withQuery('users', { limit: 100, after, search, tenant: selectedTenant() }), 100)
  return (
    <>
      {hasRole('admin') && <div class="actions bar"><DialogButton label="New user" {...userForm()} /></div>}
      <div class="bar"><NameSearch search={search} path={['access', 'users']} /></div>
      <ErrorMessage failure={failure} />
      {(data || !failure) && (
        <Table
          label="Users" rows={data?.items} id={(u) => u.name}
          columns={[
            { head: 'Username', cell: (u) => <span class="name">{u.name}</span> },
            { head: 'Groups', cell: (u) => u.groups?.join(', ') || <span class="zero">–</span> },
            { head: 'Superuser', wide: true, cell: (u) => (u.superuser ? 'yes' : 'no') },
            { head: 'Tenant', wide: true, cell: (u) => u.tenant ?? <span class="zero">–</span> },
            ...(hasRole('admin') ? [{ head: 'Actions', cell: (u: User) => u.source === 'file' ? <small class="quiet">from the password file</small> : <div class="actions"><EditUser name={u.name} /><RemoveUser name={u.name} /></div> }] : []),
          ]}
          empty={search || selectedTenant() ? 'No user matches.' : <NoUsers />}
        />
      )}
      <Pagination after={after} next={data?.next} path={['access', 'users']} keep={{ search }} />
    </>
  )
}

/** Says who can connect to a node without users. That depends on its settings, and on whether it has had users. */
function NoUsers() {
  const login = (address: string) => useData<Verdict>(withQuery('access/test', { publish: 'test', address })).data?.login
  const local = login('127.0.0.1'), remote = login('192.0.2.1')
  return <>No users. {remote === 'yes' ? 'Any client can connect without a login.' : local === 'yes' ? 'Only local clients can connect until you create one.' : local === 'no' && 'No client can connect until you create one.'}</>
}

function EditUser({ name }: { name: string }) {
  const lines = (u: User) => [`groups: ${u.groups.join(', ')}`, `superuser: ${u.superuser ? 'yes' : 'no'}`, `tenant: ${u.tenant ?? ''}`]
  return <EditorButton label="Edit…" load={() => callApi<User>('GET', pathOf('users', name))} lines={lines}>{(user, closed) => <Dialog {...userForm(user)} closed={closed} />}</EditorButton>
}

/** Returns the form for an existing user, or for a new one. */
function userForm(user?: User): DialogProps {
  return {
    title: user ? `Edit user ${user.name}` : 'New user',
    verb: 'Save',
    run: async (form, { confirm }) => {
      const name = user?.name ?? text(form, 'name')
      const password = String(form.get('password') ?? '')
      const change = { groups: text(form, 'groups').split(',').map((s) => s.trim()).filter(Boolean), superuser: form.has('superuser'), tenant: text(form, 'tenant') || '-', ...(password && { password }) }
      await callApi('PUT', withQuery(pathOf('users', name), user ? { version: user.version, confirm } : { create: 'true' }), change)
      return `User ${name} saved.`
    },
    children: (
      <>
        {!user && <Field label="Username"><Input name="name" required /></Field>}
        <Field label="Password" hint={user && 'Leave empty to keep it. A new one disconnects the clients.'}><input name="password" type="password" required={!user} autocomplete="new-password" /></Field>
        <Field label="Groups" hint="Separate with commas."><Input name="groups" defaultValue={user?.groups.join(', ')} /></Field>
        <Field label="Tenant" hint="Confines the user to the topics of this tenant. Enter * for a backend that needs all tenants. Optional."><Input name="tenant" defaultValue={user ? user.tenant : selectedTenant()} /></Field>
        <label class="check"><input type="checkbox" name="superuser" defaultChecked={user?.superuser} /> Superuser (bypasses all ACL rules)</label>
      </>
    ),
  }
}

function RemoveUser({ name }: { name: string }) {
  const remove = async (form: FormData, { confirm }: Attempt) => {
    await callApi('DELETE', withQuery(pathOf('users', name), { purge: form.has('purge') ? 'true' : undefined, confirm }))
    return `User ${name} deleted.`
  }
  return (
    <DialogButton label="Delete…" title={`Delete user ${name}`} verb="Delete user" typed={name} danger run={remove}>
      <p>This user will no longer be able to connect. <QueuedMessages user={name} /></p>
      <label class="check"><input type="checkbox" name="purge" /> Also delete the user's queued and retained messages</label>
    </DialogButton>
  )
}

/** States how many messages of a user wait for delivery. */
function QueuedMessages({ user }: { user: string }) {
  const { data } = useData<{ queued: number; incomplete?: boolean }>(withQuery('user-messages', { user }))
  if (!data?.queued) return <>Messages that it has published are still delivered.</>
  return <>Its queued messages ({data.incomplete && 'at least '}{count(data.queued)}) are still delivered.</>
}

type RuleFile = Schema<'RuleFile'>

/** Shows text with line numbers and highlights the rule that starts at the given line. */
function Numbered({ text, line }: { text: string; line: number }) {
  const lines = text.replace(/\n$/, '').split('\n')
  const indent = (s = '') => s.search(/\S|$/)
  let end = line // index of the first line after the rule
  while (end < lines.length && indent(lines[end]) > indent(lines[line - 1])) end++
  const chosen = useRef<HTMLLIElement>(null)
  useEffect(() => chosen.current?.scrollIntoView({ block: 'center' }), [line])
  return <ol class="lines mono">{lines.map((s, i) => <li key={i} ref={i === line - 1 ? chosen : undefined} class={i >= line - 1 && i < end ? 'chosen' : undefined}>{s || ' '}</li>)}</ol>
}

const noRules: RuleFile = { path: 'rules.yaml', text: '', version: '' }

/** Grants no more than the default permissions; see TestDefaultRights. */
const firstRules = `rules:
  # The first rule that matches decides. What no rule allows is denied.
  # Rules replace the permissions of the built-in groups, so these repeat them.
  - {groups: [millrace-admin, millrace-operator], allow: [all, history]}
  - {groups: [millrace-admin, millrace-operator], allow: all, queues: ['*', 'connector.*']}
  - {groups: [millrace-admin, millrace-operator], allow: all, topics: ['$events/#', '$presence/#', '$deliveries/#', '$tenants-sys/#']}
  # Viewers lose their MQTT access: a subscriber can take messages from a shared subscription.
  - {groups: millrace-viewer, deny: [all, history]}
  - {groups: millrace-viewer, deny: all, queues: '*'}
  - {groups: millrace-history, allow: history}
  - {groups: millrace-events, allow: subscribe, topics: ['$events/#', '$presence/#', '$SYS/#']}
  - {groups: millrace-events, allow: subscribe, topics: ['$tenants-sys/+/$events/#', '$tenants-sys/+/$presence/#']}
  - {groups: millrace-deliveries, allow: subscribe, topics: ['$deliveries/#', '$tenants-sys/+/$deliveries/#']}
  - {groups: millrace-connectors, allow: all, queues: 'connector.*'}
  - {deny: subscribe, topics: '$SYS/broker/clients/+/+'}
  # All clients can use ordinary topics and queues. Replace these rules with your own.
  - {allow: all}
  - {allow: all, queues: '*'}
  - {allow: all, topics: '$tenants/#'}
`

function EditRules({ label }: { label: string }) {
  const load = () => callApi<RuleFile>('GET', 'access/rules').catch((f: Failure) => (f.status === 404 ? noRules : Promise.reject(f)))
  const apply = async (r: RuleFile, form: FormData) => {
    await callApi('PUT', 'access/rules', { text: String(form.get('text')), version: r.version, confirm: true })
    return 'ACL rules applied.'
  }
  return (
    <EditorButton label={label} main load={load} lines={(r) => r.text.split('\n').filter(Boolean)}>
      {(r, closed) => (
        <Dialog title="Edit ACL rules" verb="Validate and apply" wide run={(form) => apply(r, form)} closed={closed}>
          <Field label={r.path} hint="The rules apply to connected clients at once. A subscriber that loses a permission also loses the messages that are queued for it."><textarea class="tall" name="text" defaultValue={r.text || firstRules} spellcheck={false} /></Field>
        </Dialog>
      )}
    </EditorButton>
  )
}

function Rules({ line }: { line: number }) {
  const hasRole = useHasRole()
  const { data: r, failure } = useData<RuleFile>('access/rules', 5)
  const hasNone = failure?.status === 404
  return (
    <>
      <div class="actions bar">
        {r && <span class="mono">{r.path}</span>}
        {r?.read_only && <small class="quiet">To change the rules, edit this file and reload.</small>}
        {hasRole('admin') && (r || hasNone) && !r?.read_only && <EditRules key="edit" label={r ? 'Edit…' : 'Add rules…'} />}
      </div>
      {hasNone ? <div class="empty">Without ACL rules, every client can use ordinary topics and queues.</div> : <ErrorMessage failure={failure} />}
      {r && <Numbered text={r.text} line={line} />}
    </>
  )
}

type AuditEntry = Schema<'Deed'>

function Audit({ route }: { route: Route }) {
  const after = route.query.get('after') ?? ''
  const { data, failure } = useList<AuditEntry>(withQuery('audit', { limit: 100, after, node: nodeOf(route) }), 100, after ? 0 : 5)
  return (
    <>
      <ErrorMessage failure={failure} />
      <PartialNote missing={data?.missing} />
      {(data || !failure) && (
        <Table
          label="Audit log" rows={data?.items.map((d, i) => ({ ...d, i }))} id={(d) => d.i}
          columns={[
            { head: 'Time', cell: (d) => <Time at={d.time} /> },
            { head: 'User', cell: (d) => <>{d.who} <small>{d.role}</small></> },
            { head: 'Address', wide: true, cell: (d) => <span class="mono">{d.address}</span> },
            ...(data?.items[0]?.node ? [{ head: 'Node', wide: true, cell: (d: AuditEntry) => d.node }] : []),
            { head: 'Request', cell: (d) => <span class="mono">{d.method} {d.path} {d.details}</span> },
            { head: 'Status', num: true, cell: (d) => <span class={d.status < 400 ? '' : 'bad'}>{d.status}</span> },
          ]}
          empty="No changes have been made through the admin API since the node started."
        />
      )}
      <Pagination after={after} next={data?.next} path={['access', 'audit']} keep={{ node: nodeOf(route) ?? '' }} />
    </>
  )
}
