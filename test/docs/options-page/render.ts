// Lays out docs/reference/options.md. An option has one row, in the first section that takes it. Later sections name it.
import { posix } from 'node:path'
import type { Option } from './read-options.js'
import { COMMON_OPTIONS, INTRODUCTION, SECTIONS, type Section } from './sections.js'

type Calls = ReadonlyMap<string, Option[]>

interface Row {
  option: Option
  section: string
  /** The calls of that section that take the option. */
  calls: string[]
}

const COMMON = 'Common options'

const code = (text: string): string => `\`${text}\``
const asCall = (name: string): string => code(`${name}()`)
const linkTo = (title: string, text: string): string => `[${text}](#${title.toLowerCase().replaceAll(' ', '-')})`

function listOf(items: string[], conjunction = 'and'): string {
  return items.length < 2 ? items.join('') : `${items.slice(0, -1).join(', ')} ${conjunction} ${items.at(-1)}`
}

export function renderPage(calls: Calls): string {
  const rows: Row[] = Object.entries(COMMON_OPTIONS).map(([name, call]) => ({
    option: calls.get(call)!.find(option => option.name === name)!,
    section: COMMON,
    calls: [],
  }))
  const parts = [INTRODUCTION, `## ${COMMON}`, table(rows, [])]
  for (const section of SECTIONS) parts.push(...renderSection(section, calls, rows))
  return `${parts.join('\n\n')}\n`
}

/** Returns the paragraphs of a section, and adds its rows to `rows`. */
function renderSection({ title, calls: names, note }: Section, calls: Calls, rows: Row[]): string[] {
  const rowsByCall = new Map(
    names.map(call => [call, calls.get(call)!.map(option => rowFor(option, call, title, rows))]),
  )
  const own = rows.filter(({ section }) => section === title)
  const tableUsers = names.filter(call => own.some(row => row.calls.includes(call)))

  const callsByPhrase = new Map<string, string[]>()
  for (const [call, taken] of rowsByCall) {
    const elsewhere = describeOtherSections(taken, title, rows)
    if (elsewhere === '') continue
    const phrase = tableUsers.includes(call) ? `also take ${elsewhere}` : `take only ${elsewhere}`
    callsByPhrase.set(phrase, [...(callsByPhrase.get(phrase) ?? []), call])
  }
  const sentences = [...callsByPhrase].map(
    ([phrase, users]) => `${listOf(users.map(asCall))} ${users.length > 1 ? phrase : phrase.replace('take', 'takes')}.`,
  )
  return [`## ${title}`, sentences.join('\n'), table(own, tableUsers), note ?? ''].filter(part => part !== '')
}

/** Finds the row that already says the same, or adds one. An option without a comment shares a row of its name. */
function rowFor(option: Option, call: string, title: string, rows: Row[]): Row {
  const isSame = ({ option: other, section }: Row): boolean =>
    option.summary === ''
      ? section === title || section === COMMON
      : other.summary === option.summary && other.defaultValue === option.defaultValue
  const found = rows.find(row => row.option.name === option.name && isSame(row))
  if (found === undefined && option.summary === '')
    throw new Error(`The option '${option.name}' of ${call}() needs a TSDoc comment`)

  const row = found ?? { option, section: title, calls: [] }
  if (found === undefined) rows.push(row)
  if (row.section === title) row.calls.push(call)
  return row
}

/** Names the options that a call takes from other sections. If it takes most of a section, names the exceptions. */
function describeOtherSections(taken: Row[], title: string, rows: Row[]): string {
  const isTaken = (name: string): boolean => taken.some(({ option }) => option.name === name)
  const sections = new Set(rows.map(({ section }) => section).filter(section => section !== title))
  const phrases = [...sections].flatMap(section => {
    const offered = rows.filter(row => row.section === section)
    const used = offered.filter(row => taken.includes(row)).map(({ option }) => code(option.name))
    const lacking = offered.filter(({ option }) => !isTaken(option.name)).map(({ option }) => code(option.name))
    if (section === COMMON) return used
    if (used.length <= lacking.length + 2) return used.map(name => linkTo(section, name))
    return `the options of ${linkTo(section, section)}${lacking.length > 0 ? ` except ${listOf(lacking)}` : ''}`
  })
  return listOf(phrases)
}

/** `users` are the calls that take at least one of the rows. */
function table(rows: Row[], users: string[]): string {
  if (rows.length === 0) return ''
  const isOnlyForFirst = ({ calls }: Row): boolean => calls.length === 1 && calls[0] === users[0]
  const hasMainCall = users.length > 1 && rows.filter(isOnlyForFirst).length > rows.length / 2
  const lead = hasMainCall ? `An option is for ${asCall(users[0]!)}, unless it names another call.\n\n` : ''

  const lines = rows
    .toSorted((a, b) => Number(comesFirst(b.option)) - Number(comesFirst(a.option)))
    .map(row => line(row.option, hasMainCall && isOnlyForFirst(row) ? '' : restriction(row.calls, users)))
  return `${lead}| Option | Type | Default | Meaning |\n|---|---|---|---|\n${lines.join('\n')}`
}

/** The types declare `encoding` last, because it selects an overload, but nearly every program sets it. */
function comesFirst({ isRequired, name }: Option): boolean {
  return isRequired || name === 'encoding'
}

function line({ name, types, isRequired, defaultValue = '', summary, see }: Option, restriction: string): string {
  const label = see === undefined ? code(name) : `[${code(name)}](${posix.relative('docs/reference', see)})`
  const cells = [label, types.join(', '), isRequired ? 'Required' : defaultValue, `${summary} ${restriction}`]
  return `| ${cells.join(' | ')} |`.replaceAll('  ', ' ')
}

function restriction(takers: string[], users: string[]): string {
  const others = users.filter(call => !takers.includes(call))
  if (others.length === 0) return ''
  if (others.length < takers.length) return `Not for ${listOf(others.map(asCall), 'or')}.`
  return `For ${listOf(takers.map(asCall))}.`
}
