import type { Random } from '../../../../src/extensions/testing/simulation/random.js'
import {
  commitsIn,
  headerOf,
  rechecksumBlock,
  rechecksumCommit,
  rechecksumLine,
} from '../../../helpers/segments/rechecksum.js'

export type Files = Map<string, Buffer>

/** `files` is the directory to mutate. `others` are snapshots of the same log, a fork and an unrelated log. */
export interface MutationInput {
  files: Files
  others: readonly Files[]
  random: Random
}

/** Changes the files and returns a description, or undefined if it was not applicable. */
export type Mutation = (input: MutationInput) => string | undefined

const SECTOR = 512
const BLOCK = 4096

const EDGE_VALUES = [
  0n,
  1n,
  2n,
  7n,
  4095n,
  4096n,
  4097n,
  8192n,
  32_773n,
  2n ** 31n,
  2n ** 32n - 1n,
  2n ** 32n,
  2n ** 40n,
  2n ** 53n - 2n,
  2n ** 53n - 1n,
  2n ** 53n,
  2n ** 63n,
  2n ** 64n - 1n,
]

/** Offsets of the integer fields in a binary segment header, a manifest slot, a watermark slot and a commit header. */
const HEADER_FIELDS = [48, 56, 64, 72, 80, 168, 176, 200, 208, 216, 224, 232, 240, 248, 256, 264, 272, 280, 288, 296]
const MANIFEST_FIELDS = [24, 96, 104, 112, 120, 128, 136, 144, 152, 160, 168, 176, 184, 192].map(at => 48 + at)
const WATERMARK_FIELDS = [16, 24, 32, 40, 48, 56].map(at => 48 + at)
const COMMIT_FIELDS = [12, 16, 24, 32, 40]

const isSegment = (path: string) => path.endsWith('.wal')
const isText = (bytes: Buffer) => bytes[0] === 0x7b

function pick<T>(random: Random, all: readonly T[]): T | undefined {
  return all.length === 0 ? undefined : all[random.below(all.length)]
}

function edgeValue(random: Random, was: bigint): bigint {
  const near = [was + 1n, was - 1n, was + 8n, was - 8n, was * 2n, was + 4096n]
  const value = random.below(2) === 0 ? pick(random, EDGE_VALUES)! : pick(random, near)!
  return BigInt.asUintN(64, value)
}

function edit({ files }: MutationInput, path: string): Buffer {
  const copy = Buffer.from(files.get(path)!)
  files.set(path, copy)
  return copy
}

function writeEdgeValue(bytes: Buffer, at: number, random: Random): string {
  const value = edgeValue(random, bytes.readBigUInt64LE(at))
  bytes.writeBigUInt64LE(value, at)
  return `u64 at ${at} is ${value}`
}

const header: Mutation = input => {
  const { files, random } = input
  const path = pick(random, [...files.keys()].filter(isSegment))
  if (path === undefined || files.get(path)!.length < BLOCK) return undefined
  if (isText(files.get(path)!)) return textHeader(input, path)
  const bytes = edit(input, path)
  const description =
    random.below(8) === 0 ? flipFlag(bytes, random) : writeEdgeValue(bytes, pick(random, HEADER_FIELDS)!, random)
  rechecksumBlock(bytes, 0)
  return `header of ${path}: ${description}`
}

function flipFlag(bytes: Buffer, random: Random): string {
  const flag = 1 << random.below(3)
  bytes.writeUInt32LE((bytes.readUInt32LE(92) ^ flag) >>> 0, 92)
  return `flag ${flag} flipped`
}

const textHeader = (input: MutationInput, path: string): string | undefined => {
  const { random } = input
  const bytes = edit(input, path)
  const end = bytes.indexOf(10)
  const line = bytes.toString('utf8', 0, end)
  const numbers = [...line.matchAll(/":(\d+)/g)]
  const number = pick(random, numbers)
  if (number === undefined) return undefined
  const at = number.index + 2
  const value =
    random.below(6) === 0
      ? pick(random, ['null', '-1', '1e300', '"x"', '{}', '[]'])!
      : `${edgeValue(random, BigInt(number[1]!))}`
  const changed = rechecksumLine(`${line.slice(0, at)}${value}${line.slice(at + number[1]!.length)}`)
  input.files.set(path, Buffer.concat([Buffer.from(changed), bytes.subarray(end)]))
  return `header of ${path}: ${line.slice(at - 20, at)} is ${value}`
}

const commit: Mutation = input => {
  const { files, random } = input
  const path = pick(random, [...files.keys()].filter(isSegment))
  if (path === undefined) return undefined
  const bytes = edit(input, path)
  const segment = headerOf(bytes)
  const at = pick(random, commitsIn(bytes))
  if (segment === undefined || at === undefined) return undefined
  const field = pick(random, COMMIT_FIELDS)!
  if (field === 12) bytes.writeUInt32LE(pick(random, [0, 1, 2, 5000, 2 ** 31, 2 ** 32 - 1])!, at + 12)
  else writeEdgeValue(bytes, at + field, random)
  rechecksumCommit(bytes, at, segment)
  return `commit at ${at} of ${path}: field ${field}`
}

/** Mutates a field in one or both slots of a two-slot file. */
function slots(name: string, fields: readonly number[]): Mutation {
  return input => {
    const { files, random } = input
    const path = [...files.keys()].find(known => known.endsWith(`/${name}`))
    if (path === undefined || files.get(path)!.length < 2 * BLOCK) return undefined
    const bytes = edit(input, path)
    const field = pick(random, fields)!
    const value = edgeValue(random, bytes.readBigUInt64LE(field))
    const which = random.below(3)
    for (const slot of [0, 1]) {
      if (which !== 2 && which !== slot) continue
      bytes.writeBigUInt64LE(value, slot * BLOCK + field)
      rechecksumBlock(bytes, slot * BLOCK)
    }
    return `${path}, slot ${which === 2 ? 'both' : which}: u64 at ${field} is ${value}`
  }
}

const swap: Mutation = ({ files, random }) => {
  const paths = [...files.keys()].filter(isSegment)
  const [a, b] = [pick(random, paths), pick(random, paths)]
  if (a === undefined || b === undefined || a === b) return undefined
  const [x, y] = [files.get(a)!, files.get(b)!]
  files.set(a, y).set(b, x)
  return `${a} and ${b} swapped`
}

const rename: Mutation = ({ files, random }) => {
  const path = pick(random, [...files.keys()].filter(isSegment))
  if (path === undefined) return undefined
  const match = /(\d{16})-(\d{16})\.wal$/.exec(path)!
  const [id, first] = [Number(match[1]), Number(match[2])]
  const [newId, newFirst] =
    random.below(2) === 0 ? [id + random.below(3), first + 1] : [id + 1 + random.below(3), first]
  const to = path.replace(match[0], `${String(newId).padStart(16, '0')}-${String(newFirst).padStart(16, '0')}.wal`)
  const keeps = random.below(2) === 0
  files.set(to, files.get(path)!)
  if (!keeps) files.delete(path)
  return `${path} ${keeps ? 'copied' : 'renamed'} to ${to}`
}

const drop: Mutation = ({ files, random }) => {
  const path = pick(random, [...files.keys()])
  if (path === undefined) return undefined
  files.delete(path)
  return `${path} removed`
}

/** Copies in a file from another snapshot. */
const mix: Mutation = ({ files, others, random }) => {
  const other = pick(random, others)
  const path = other && pick(random, [...other.keys()])
  if (other === undefined || path === undefined) return undefined
  files.set(path, other.get(path)!)
  return `${path} from another snapshot`
}

const truncate: Mutation = input => {
  const { files, random } = input
  const path = pick(random, [...files.keys()])
  if (path === undefined || files.get(path)!.length === 0) return undefined
  const bytes = files.get(path)!
  const length =
    random.below(4) === 0 ? Math.floor(random.below(bytes.length) / SECTOR) * SECTOR : random.below(bytes.length)
  files.set(path, bytes.subarray(0, length))
  return `${path} truncated to ${length}`
}

const blank: Mutation = input => {
  const { files, random } = input
  const path = pick(random, [...files.keys()])
  if (path === undefined || files.get(path)!.length === 0) return undefined
  const bytes = edit(input, path)
  const size = random.below(2) === 0 ? SECTOR : BLOCK
  const at = Math.floor(random.below(bytes.length) / size) * size
  const count = 1 + random.below(3)
  bytes.fill(0, at, Math.min(bytes.length, at + count * size))
  return `${path}: ${count * size} zeros at ${at}`
}

const extend: Mutation = ({ files, random }) => {
  const path = pick(random, [...files.keys()].filter(isSegment))
  if (path === undefined) return undefined
  const bytes = files.get(path)!
  const count = 1 + random.below(9000)
  const tail = random.below(2) === 0 ? Buffer.alloc(count) : bytes.subarray(-count)
  files.set(path, Buffer.concat([bytes, tail]))
  return `${path}: extended by ${tail.length} bytes`
}

/** Repeats weight the mutations that are most likely to find bugs. */
const MUTATIONS: readonly Mutation[] = [
  header,
  header,
  header,
  commit,
  commit,
  slots('manifest', MANIFEST_FIELDS),
  slots('manifest', MANIFEST_FIELDS),
  slots('watermark', WATERMARK_FIELDS),
  swap,
  rename,
  drop,
  mix,
  mix,
  mix,
  truncate,
  blank,
  blank,
  extend,
]

/** Applies one to three mutations and returns their descriptions. */
export function mutate(input: MutationInput): string[] {
  const done: string[] = []
  for (let left = 1 + input.random.below(3); left > 0; left--) {
    const what = pick(input.random, MUTATIONS)!(input)
    if (what !== undefined) done.push(what)
  }
  return done
}
