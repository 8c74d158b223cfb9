// The tree of topics in the message history, with each topic's last value at one time or at two compared times.
import { useRef, useState } from 'preact/hooks'
import { callApi, collect, withQuery } from './client'
import { bytes, count, duration } from './format'
import { type Branch, iso, type Tree, useLatest } from './past'
import { copyRows, difference, encodingOf, mainPath, pathsOf, summary, textOf } from './payload'
import type { Series } from './plot'
import { type Query, selectedTenant, setQuery } from './route'
import { rootOf, splitName } from './tenancy'
import { moment, type Moments } from './timebar'
import { ActionButton, type Column, Input, Table } from './ui'

/** Selects the topics to list. under is a topic prefix with a trailing slash, or empty at the root. */
export type Scope = { under: string; contains: string; after: string }

/** The topic tree at the selected time (at). other holds the same topics at the comparison time (versus). */
export interface TreeSnapshot extends Tree, Pick<Moments, 'at' | 'versus'> {
  under: string
  other?: Branch[]
  ahead: number // milliseconds by which the node's clock is ahead of the browser's
}

const limit = 200, few = 20 // rows per page; a tree with at most few rows is expanded by another level

/** Loads all topics if they fit on one page, otherwise as many levels as fit. Returns the depth (0 for all levels) and the tree. */
async function loadFittingTree(get: (depth: number) => Promise<Tree>, scope: Scope): Promise<[number, Tree]> {
  if (scope.contains || !scope.after) {
    const all = await get(0)
    if (scope.contains || !all.next) return [0, all]
  }
  let depth = 1, tree = await get(1)
  while (!scope.after && tree.items.length <= few && tree.items.some((b) => b.below)) {
    const deeper = await get(depth + 1)
    if (deeper.next) break
    tree = deeper
    depth++
  }
  // A long list of levels without values says nothing, so page through the topics themselves.
  if (tree.items.length > few && !tree.items.some((b) => b.known)) return [0, await get(0)]
  return [depth, tree]
}

export function useTree(scope: Scope, { at, versus }: Moments) {
  const chosen = useRef({ where: '', depth: 0 }) // keeps the rows stable while the selected time changes
  const where = JSON.stringify(scope)
  return useLatest<TreeSnapshot>(`${where} ${at} ${versus}`, at === undefined ? 2 : 10, async () => {
    const get = (depth: number, time = at) => callApi<Tree>('GET', withQuery('history/topics', { ...scope, depth, limit, at: iso(time) }))
    let tree = chosen.current.where === where ? await get(chosen.current.depth) : undefined
    if (!tree || (tree.next && chosen.current.depth !== 1 && !scope.contains)) { // first load, or the topics no longer fit on one page
      const [depth, fits] = await loadFittingTree(get, scope)
      chosen.current = { where, depth }
      tree = fits
    }
    const ahead = Date.parse(tree.now) - Date.now()
    return { ...tree, under: scope.under, at, versus, ahead, other: versus === undefined ? undefined : (await get(chosen.current.depth, versus)).items }
  })
}

/** Breadcrumb links for the levels of the current topic prefix. Within a tenant, they start at its root. */
export function Breadcrumbs({ under, to }: { under: string; to: (under: string) => string }) {
  const levels = under.split('/').slice(0, -1)
  const tenant = selectedTenant()
  const hidden = tenant && splitName(under)[0] === tenant ? 2 : 0
  return (
    <p class="path mono">
      <a href={to('')}>{tenant || 'all'}</a>
      {under === rootOf(tenant) && tenant && <small> (<a href={to(`$tenants-sys/${tenant}/`)}>$ topics</a>)</small>}
      {levels.map((level, i) => i >= hidden && <span key={i}> / <a href={to(levels.slice(0, i + 1).join('/') + '/')} aria-current={i === levels.length - 1 || undefined}>{level || '(empty)'}</a></span>)}
    </p>
  )
}

/** Lets text wrap after a slash or a comma instead of within a word. */
export const Breakable = ({ text }: { text: string }) => <>{text.split(/(?<=[/,])/).map((part) => <>{part}<wbr /></>)}</>

interface Row {
  topic: string
  name: string
  indent: number
  parent: boolean
  folded?: boolean
  branch?: Branch
}

/** Builds one row per branch, plus a parent row for each prefix that several branches share. The branches must be sorted. */
function rowsOf(list: Branch[], under: string): Row[] {
  const rows: Row[] = []
  const add = (from: number, to: number, skip: number, indent: number) => {
    for (let i = from, j; i < to; i = j) {
      const levels = list[i].topic.slice(skip).split('/')
      const within = (b: Branch, n: number) => (b.topic.slice(skip) + '/').startsWith(levels.slice(0, n).join('/') + '/')
      for (j = i + 1; j < to && within(list[j], 1);) j++
      let common = levels.length
      while (!within(list[j - 1], common)) common--
      const names = levels.slice(0, common), topic = list[i].topic.slice(0, skip) + names.join('/'), own = common === levels.length
      rows.push({ topic, name: names.join('/') || '(empty)', indent, parent: j > i + 1 || !!list[i].below, branch: own ? list[i] : undefined })
      add(own ? i + 1 : i, j, topic.length + 1, indent + 1)
    }
  }
  add(0, list.length, under.length, 0)
  return rows
}

const maxUnfolded = 40 // rows

/** Returns the indent from which rows start folded, so that a large tree opens as a short list. */
function foldingIndent(rows: Row[]): number {
  const upTo = (indent: number) => rows.filter((r) => r.indent <= indent).length
  if (rows.length <= maxUnfolded) return Infinity
  let indent = 0
  while (upTo(indent + 1) <= maxUnfolded) indent++
  return upTo(indent) > indent + 1 && upTo(indent) <= maxUnfolded ? indent : Infinity // a single path would hide everything
}

/** Omits the rows below folded rows, and sets the field folded of each row that has rows below it. */
function fold(rows: Row[], isFolded: (r: Row) => boolean): Row[] {
  let deepest = Infinity
  return rows.filter((r, i) => {
    if (r.indent > deepest) return false
    if (rows[i + 1]?.indent > r.indent) r.folded = isFolded(r)
    deepest = r.folded ? r.indent : Infinity
    return true
  })
}

function LastValue({ branch }: { branch?: Branch }) {
  if (!branch) return null
  if (!branch.known) return <span class="quiet">{count(branch.below!)} {branch.below === 1 ? 'topic' : 'topics'}</span>
  if (branch.unknown || branch.expired) {
    const last = branch.last_recorded && summary(branch.last_recorded)
    return <span class="said warn" title={branch.unknown && `The history may lack a message on this topic (${branch.unknown}).`}>{branch.unknown ? 'unknown' : 'expired'}{last && <span class="quiet"> (last recorded: {last})</span>}</span>
  }
  if (!branch.message) return <span class="quiet">no data</span>
  const text = summary(branch.message)
  return text ? <code class="said" title={text}>{text}</code> : <span class="quiet">{branch.omitted ? bytes(branch.omitted) : 'empty'}</span>
}

interface Props {
  seen: TreeSnapshot
  stale: boolean
  scope: Scope
  topic?: string
  link: (change: Query) => string
  plotted: Series[]
  plot: (list: Series[]) => void
}

const changeOf = (before?: Branch, after?: Branch) => (before?.unknown || after?.unknown ? 'unknown' : after?.expired && before?.message ? 'expired' : difference(before?.message, after?.message))

const maxExported = 50_000 // topics

export function TopicTree({ seen, stale, scope, topic, link, plotted, plot }: Props) {
  const [differing, setDiffering] = useState(false)
  const at = seen.at ?? Date.parse(seen.now), compared = seen.versus !== undefined
  const other = new Map(seen.other?.map((b) => [b.topic, b]))
  const sides = [{ at, of: (b?: Branch) => b }]
  if (compared) sides.splice(seen.versus! <= at ? 0 : 1, 0, { at: seen.versus!, of: (b) => b && other.get(b.topic) }) // earlier time first
  const change = (b?: Branch) => changeOf(sides[0].of(b), sides[1].of(b))
  const branches = compared && differing ? seen.items.filter((b) => b.below || change(b)) : seen.items
  const [toggled, setToggled] = useState(new Map<string, boolean>())
  const all = rowsOf(branches, seen.under)
  const folding = scope.contains || differing ? Infinity : foldingIndent(all)
  const rows = fold(all, (r) => toggled.get(r.topic) ?? (r.indent >= folding && !topic?.startsWith(r.topic + '/')))
  const down = (under: string) => link({ under, after: undefined })
  const name = (r: Row) => (
    <span class="mono" style={{ paddingLeft: `${Math.min(r.indent, 6) * 14 + 18}px` }}>
      {r.folded !== undefined && <button type="button" class="link fold" aria-label={`Expand ${r.topic}`} aria-expanded={!r.folded} onClick={() => setToggled(new Map(toggled).set(r.topic, !r.folded))} />}
      {r.branch?.known && <a href={link({ topic: r.topic })} aria-current={r.topic === topic || undefined}><Breakable text={r.name} /></a>}
      {r.parent && <a class="quiet" href={down(r.topic + '/')} aria-label={`Topics under ${r.topic}`}>{r.branch?.known ? '' : r.name} /</a>}
    </span>
  )
  const box = ({ topic, branch }: Row) => {
    const path = branch?.message && mainPath(pathsOf([branch.message])), others = plotted.filter(([t]) => t !== topic), on = others.length < plotted.length
    return (on || path !== undefined) && <input type="checkbox" aria-label={`Plot ${topic}`} checked={on} onChange={() => plot(on ? others : [...plotted, [topic, path!]])} />
  }
  const columns: Column<Row>[] = [
    { head: 'Topic', cell: name },
    ...sides.map((s, i) => ({ head: seen.at === undefined && s.at === at && (i || !compared) ? 'Latest value' : `At ${moment(s.at)}`, cell: (r: Row) => <LastValue branch={s.of(r.branch)} /> })),
    compared
      ? { head: 'Change', wide: true, cell: (r) => <span class="said warn" title={change(r.branch)}>{change(r.branch)}</span> }
      : { head: seen.at === undefined ? 'Age' : 'Age at that time', num: true, wide: true, cell: ({ branch: b }) => b?.message?.time && <time class="quiet" dateTime={b.message.time} title={moment(Date.parse(b.message.time))}>{duration((at - Date.parse(b.message.time)) / 1000)}</time> },
    { head: 'Plot', num: true, cell: box },
  ]
  const copy = async () => { // all topics in the scope, not only this page
    const lists = await Promise.all(sides.map((s) => collect<Branch>(withQuery('history/topics', { ...scope, after: undefined, depth: 0, limit: 1000, at: iso(s.at) }), maxExported)))
    const values = lists.map(({ items }) => new Map(items.map((b) => [b.topic, b])))
    const topics = [...values[0].keys()].filter((t) => values.some((v) => v.get(t)?.known) && !(compared && differing && !changeOf(values[0].get(t), values[1].get(t))))
    const cells = (b?: Branch) => (b?.unknown || b?.expired ? [b.unknown ? 'unknown' : 'expired', '', ''] : [b?.message?.time, b?.message && textOf(b.message), b?.omitted ? 'omitted' : encodingOf(b?.message)])
    const head = sides.flatMap((s) => ['time', 'payload', 'encoding'].map((name) => (compared ? `${name} as of ${iso(s.at)}` : name)))
    const result = await copyRows([['topic', ...head], ...topics.map((t) => [t, ...values.flatMap((v) => cells(v.get(t)))])])
    return result + (lists.some((l) => l.next) ? ` They cover only the first ${count(maxExported)} topics.` : '')
  }
  const isPartial = !!(scope.after || seen.next)
  return (
    <section class={compared ? 'tree compared' : 'tree'} aria-label="Topic tree" aria-busy={stale}>
      <div class="head">
        <Breadcrumbs under={seen.under} to={down} />
        <div class="actions">
          {compared && <label class="check"><input type="checkbox" name="differing" checked={differing} onChange={() => setDiffering(!differing)} /> Only changes{isPartial && ' on this page'}</label>}
          <Search given={scope.contains} />
          <ActionButton label="Copy as CSV" disabled={seen.items.length === 0} run={copy} />
        </div>
      </div>
      <Table label="Topics" rows={rows} id={(r) => r.topic} columns={columns} empty={seen.items.length ? (isPartial ? 'No changes on this page. Copy as CSV compares all pages.' : 'No changes.') : scope.contains || scope.under ? 'No matching topics in the message history.' : emptyHistory} />
      {seen.gaps?.map((g) => <p class="quiet" role="status" key={g.cause}>Topics may be missing: {g.detail}.</p>)}
      {isPartial && <p class="more">{scope.after && <a href={link({ after: undefined })}>First page</a>}{seen.next && <a href={link({ after: seen.next })}>Next page</a>}</p>}
    </section>
  )
}

const emptyHistory = <>No messages have been recorded yet. Publish a message to see it here: <code>millrace pub plant/temperature 21.5</code></>

/** The topic search box. While the user types, the input ignores the URL, because URL updates can lag behind keystrokes. */
function Search({ given }: { given: string }) {
  const [typed, set] = useState<string>()
  return (
    <Input
      type="search" name="contains" aria-label="Search topics" placeholder="Search topics" value={typed ?? given}
      onInput={(e) => { set(e.currentTarget.value); setQuery({ contains: e.currentTarget.value, after: undefined }) }} onBlur={() => set(undefined)}
    />
  )
}
