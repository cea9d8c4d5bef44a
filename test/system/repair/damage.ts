// Damages one file of a log, and works out which entries that can affect.
import { createHash } from 'node:crypto'
import { existsSync, readdirSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { gunzipSync } from 'node:zlib'
import type { Random } from '../../../src/extensions/testing/simulation/random.js'
import { BLOCK, badSector } from '../../helpers/bad-sector.js'
import { type Application, pick } from './application.js'

const TARGETS = [
  'sealed',
  'sealed',
  'sealed',
  'active',
  'active',
  'active',
  'manifest',
  'watermark',
  'cache',
  'checkpoint',
] as const
const KINDS = ['flip', 'zero', 'cut', 'missing', 'stale', 'misdirected', 'eio', 'eio'] as const

/** The uncompressed bytes in each member of a compressed segment. */
const MEMBER_BYTES = 16_384

export interface Damage {
  target: (typeof TARGETS)[number]
  kind: (typeof KINDS)[number]
  name: string
  offset: number
  before: Buffer
  /** For EIO, the unreadable block is inverted. */
  after: Buffer
  /** Ends an EIO. */
  heal: () => void
}

function filesOf(directory: string): string[] {
  const names = readdirSync(directory, { recursive: true, encoding: 'utf8' })
  return names.filter(name => statSync(join(directory, name)).isFile()).sort()
}

const segmentsOf = (directory: string) => filesOf(directory).filter(name => name.endsWith('.wal'))
const firstIndexOf = (segment: string) => Number(segment.slice(17, 33))
const contentOf = (bytes: Buffer) => (bytes[0] === 0x1f && bytes[1] === 0x8b ? gunzipSync(bytes) : bytes)

export function fingerprint(directory: string): string {
  const hash = createHash('sha256')
  for (const name of filesOf(directory).filter(name => !name.startsWith('lock')))
    hash.update(name).update(readFileSync(join(directory, name)))
  return hash.digest('hex')
}

/** The erased entries whose bytes are in the segments of an intact log. */
export function erasedOnDisk(app: Application, directory: string): number[] {
  const contents = segmentsOf(directory).map(name => contentOf(readFileSync(join(directory, name))))
  return [...app.erased].filter(index => contents.some(bytes => bytes.includes(`"${app.entries[index - 1]!.data.id}"`)))
}

export function inflictDamage(app: Application, directory: string, random: Random): Damage {
  for (;;) {
    const damage = drawDamage(app, directory, random)
    if (damage === undefined || damage.after.equals(damage.before) || isExempt(app, damage)) continue

    const path = join(directory, damage.name)
    if (damage.kind === 'eio') return { ...damage, heal: badSector(path, damage.offset) }
    if (damage.kind === 'missing') rmSync(path)
    else writeFileSync(path, damage.after)
    return damage
  }
}

/** What docs/reference/durability.md says that the log cannot detect or undo. */
function isExempt(app: Application, { target, kind, name, offset, before, after }: Damage): boolean {
  const isSegment = name.endsWith('.wal')
  if (kind === 'misdirected') return target === 'checkpoint' || (isSegment && offset < BLOCK)
  if (kind !== 'stale' || !isSegment) return false
  const isBack = (id: string) => contentOf(after).includes(id) && !contentOf(before).includes(id)
  return [...app.erased].some(index => isBack(`"${app.entries[index - 1]!.data.id}"`))
}

function drawDamage(app: Application, directory: string, random: Random): Damage | undefined {
  const names = filesOf(directory)
  const target = pick(random, TARGETS)
  const kind = pick(random, KINDS)
  const candidates = {
    sealed: segmentsOf(directory).slice(0, -1),
    active: segmentsOf(directory).slice(-1),
    manifest: ['manifest'],
    watermark: ['watermark'],
    cache: names.filter(name => /\.(idx|keys)$/.test(name)),
    checkpoint: names.filter(name => name.startsWith('consumers/')),
  }[target]
  if (candidates.length === 0) return undefined

  const name = pick(random, candidates)
  const before = readFileSync(join(directory, name))
  const offset = random.below(before.findLastIndex(byte => byte !== 0) + 1)
  const start = offset - (offset % BLOCK)
  let after = Buffer.from(before)
  const block = after.subarray(start, start + BLOCK)

  if (kind === 'flip') after[offset]! ^= 1 << random.below(8)
  else if (kind === 'zero') block.fill(0)
  else if (kind === 'eio') block.set(block.map(byte => ~byte))
  else if (kind === 'cut') after = after.subarray(0, pick(random, [offset, start]))
  else if (kind === 'missing') after = Buffer.alloc(0)
  else if (kind === 'stale') after = existsSync(app.path('old', name)) ? readFileSync(app.path('old', name)) : before
  else {
    const sources = names.map(other => readFileSync(join(directory, other))).filter(({ length }) => length >= BLOCK)
    const source = pick(random, sources)
    source.copy(block, 0, random.below(Math.floor(source.length / BLOCK)) * BLOCK)
  }
  return { target, kind, name, offset, before, after, heal() {} }
}

/** Whether the damage is in bytes of a segment that the archive lacks. */
export function isUnshipped({ shipped }: Application, { name, before, after }: Damage): boolean {
  if (!name.endsWith('.wal') || name < shipped.segment) return false
  return name > shipped.segment || !after.subarray(shipped.bytes).equals(before.subarray(shipped.bytes))
}

/** The entries whose bytes, with a margin for their framing, may have changed. */
export function touchedEntries(app: Application, { name, before, after, kind }: Damage): Set<number> {
  if (!name.endsWith('.wal')) return new Set()
  const content = contentOf(before)
  const members: number[] = []
  if (content !== before) for (let at = 0; at < before.length; at += before.readUInt16LE(at + 16) + 1) members.push(at)

  const isSame = (from?: number, to?: number) => after.subarray(from, to).equals(before.subarray(from, to))
  const isIntact = (from: number, to: number) =>
    members.length === 0
      ? isSame(from, to)
      : kind !== 'stale' && isSame(members[Math.floor(from / MEMBER_BYTES)], members[Math.ceil(to / MEMBER_BYTES)])

  const next = segmentsOf(app.path('base')).find(other => other > name)
  const margin = app.setup.format === 'ndjson' ? 260 : 110
  const touched = app.live
    .filter(({ index }) => index >= firstIndexOf(name) && (next === undefined || index < firstIndexOf(next)))
    .filter(({ data: { id, end } }) => {
      const [from, to] = [content.indexOf(`"${id}"`), content.indexOf(`"${end}"`)]
      return from < 0 || !isIntact(Math.max(0, from - margin), Math.min(content.length, to + margin))
    })
  return new Set(touched.map(({ index }) => index))
}
