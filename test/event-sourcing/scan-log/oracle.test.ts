// Random programs in which two views keep and change their payloads beside a running consumer, through restarts, kills and
// power losses. A state has a hash chain, so a skipped, repeated, reordered or changed entry shows.

import { firstValueFrom } from 'rxjs'
import { describe, expect, test } from 'vitest'
import { BUILT_IN_NAMES, builtIn } from '../../../src/codec/encodings/built-in.js'
import { SimulatedFileSystem } from '../../../src/extensions/testing/index.js'
import { type Encoding, type Entry, openWal, structured } from '../../../src/index.js'
import { scanLog } from '../../../src/rxjs.js'
import { fakeLogger } from '../../helpers/fake-logger.js'
import fc from '../../helpers/fast-check.js'
import { turns } from '../../helpers/waiting.js'

/** How a number is carried in the payloads of an encoding. */
interface Payloads<T> {
  create(value: number): T
  read(payload: T): number
  /** Adds 1, in place if the type allows it. */
  increment(payload: T): T
}

const PAYLOAD_BYTES = 400
const VIEWS = ['subscribed', 'queried']

const buffers: Payloads<Buffer> = {
  create: value => Buffer.from(strings.create(value)),
  read: payload => Number(payload.toString()),
  increment: payload => payload.fill(strings.increment(payload.toString())),
}
const strings: Payloads<string> = {
  create: value => String(value).padEnd(PAYLOAD_BYTES),
  read: Number,
  increment: payload => strings.create(Number(payload) + 1),
}
const objectsOf = <T>(inner: Payloads<T>): Payloads<{ field: T }> => ({
  create: value => ({ field: inner.create(value) }),
  read: ({ field }) => inner.read(field),
  increment: payload => Object.assign(payload, { field: inner.increment(payload.field) }),
})
const PAYLOADS: Record<string, Payloads<unknown>> = {
  bytes: buffers,
  text: strings,
  json: objectsOf(strings),
  structured: objectsOf(buffers),
}

type State = { count: number; hash: number; kept: unknown[] }

/** Keeps the last three payloads, and changes each of them at every entry. */
function viewOf({ read, increment }: Payloads<unknown>) {
  return {
    initial: (): State => ({ count: 0, hash: 0, kept: [] }),
    evolve(state: State, payload: unknown): State {
      state.count++
      state.kept = [...state.kept.slice(-2), payload].map(increment)
      for (const kept of state.kept) state.hash = (Math.imul(state.hash, 31) + read(kept)) | 0
      return state
    },
  }
}

const model = viewOf({ create: Number, read: Number, increment: value => Number(value) + 1 })

const steps = fc.constantFrom(1, 1, 5, 60, 'query' as const, 'yield' as const)
const lives = fc.record({
  steps: fc.array(steps, { minLength: 3, maxLength: 12 }),
  ending: fc.constantFrom('close', 'kill', 'crash'),
  seed: fc.nat(100),
})
const programs = fc.record({
  format: fc.constantFrom('binary', 'ndjson'),
  sync: fc.constantFrom('always', 'never'),
  isBounded: fc.boolean(),
  saveIntervalMs: fc.constantFrom(1, 3_600_000),
  lives: fc.array(lives, { minLength: 3, maxLength: 4 }),
})
type Program = typeof programs extends fc.Arbitrary<infer Value> ? Value : never

/** Returns what a view or the consumer has seen, but should not have. */
async function alarmsOf(encodingName: string, { lives, isBounded, saveIntervalMs, ...options }: Program) {
  const payloads = PAYLOADS[encodingName]!
  const { initial, evolve } = viewOf(payloads)
  const retention = isBounded ? { deleteConsumed: true, holdForConsumers: [...VIEWS, 'forwarder'] } : undefined
  const logOptions = { ...options, retention, encoding: builtIn(encodingName)!, segmentMaxBytes: 16_384 }
  const alarms: string[] = []
  const values: number[] = []
  const forwarded = new Set<number>()
  let nextValue = 0
  let rebooted = new SimulatedFileSystem()

  for (const { steps, ending, seed } of [...lives, { steps: [], ending: 'close', seed: 0 } as const]) {
    const fileSystem = rebooted
    const wal = await openWal('/log', { ...logOptions, fileSystem, logger: fakeLogger().logger })
    values.length = wal.lastIndex

    const alarm = (problem: unknown) => fileSystem.crashed || alarms.push(String(problem))
    function checkState({ count, hash }: State): void {
      const expected = values.slice(0, count).reduce(model.evolve, model.initial())
      if (hash !== expected.hash) alarm(`a view is wrong after ${count} entries`)
    }
    function checkEntry({ index, data }: Entry<unknown>): void {
      if (payloads.read(data) !== values[index - 1]) alarm(`entry ${index} was changed`)
      forwarded.add(payloads.read(data))
    }
    async function query(): Promise<void> {
      for (const view of views) {
        const state = await firstValueFrom(view)
        if (state.count !== values.length) alarm(`a view has ${state.count} of ${values.length} entries`)
        checkState(state)
      }
    }
    async function append(length: number): Promise<void> {
      const batch = Array.from({ length }, () => nextValue++)
      values.push(...batch)
      await wal.appendBatch(batch.map(payloads.create))
    }

    const views = VIEWS.map(name => scanLog(wal, name, { initial, evolve, saveIntervalMs }))
    const subscription = views[0]!.subscribe({ next: checkState, error: alarm })
    const consumer = wal.consumer('forwarder')
    // The wait lets the views change their payloads while the consumer holds its own.
    const forwarding = consumer.run(entries => turns(3).then(() => entries.forEach(checkEntry))).catch(alarm)

    for (const step of steps) {
      if (step === 'query') await query()
      else if (step === 'yield') await turns(seed)
      else await append(step)
    }

    if (ending === 'close') await Promise.all([query(), consumer.waitForCaughtUp()])
    else rebooted = fileSystem[ending]({ seed })
    subscription.unsubscribe()
    await wal.close().catch(alarm)
    await forwarding
  }
  if (!values.every(value => forwarded.has(value))) alarms.push('the consumer has skipped an entry')
  return alarms
}

test.each(BUILT_IN_NAMES)('views and a consumer stay exact with %s()', async name => {
  const isExact = fc.asyncProperty(programs, async program => {
    expect(await alarmsOf(name, program)).toEqual([])
  })
  await fc.assert(isExact, { numRuns: 8, endOnFailure: true })
})

describe.each(['binary', 'ndjson'] as const)('in the %s format', format => {
  const custom: Encoding<Buffer> = { name: 'json', encode: data => data, decode: stored => stored }

  test.each([builtIn('bytes')!, builtIn('structured')!, custom] as Encoding<Buffer>[])(
    'a kept Buffer of an encoding named $name keeps no other memory alive',
    async encoding => {
      await using wal = await openWal('/log', { encoding, format, fileSystem: new SimulatedFileSystem() })
      await wal.appendBatch([Buffer.from('1'), Buffer.from('2')])
      const view = scanLog(wal, 'last', {
        initial: (): Buffer => Buffer.of(),
        evolve: (_, data) => data,
        encoding: structured<Buffer>(),
      })
      expect(Buffer.from((await firstValueFrom(view)).buffer).toString()).toBe('2')
    },
  )
})
