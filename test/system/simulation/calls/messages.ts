// What arguments, results and errors become on their way, and what a failing `serve` or `onOwner` does to a process.
import { isDeepStrictEqual } from 'node:util'
import type { SharedWal } from '../../../../src/extensions/shared/index.js'
import { shareWith } from '../../../../src/extensions/shared/share.js'
import { health, json, WalError } from '../../../../src/index.js'
import type { Run } from '../run.js'
import { sleep } from '../time.js'
import { type Machine, Process } from '../world/processes.js'

type Service = SharedWal<unknown, unknown, Record<string, (...args: unknown[]) => unknown>>

const shared = { n: 1 }
const circular: unknown[] = []
circular.push(circular)

const UNCHANGED = [null, '', 'é', 0, 1.5, false, [[], {}], { a: [shared, shared] }]
const CHANGED = [
  NaN,
  Infinity,
  1n,
  new Date(0),
  new Map(),
  () => 1,
  [undefined],
  [0, { a: [1, new Set()] }],
  { toJSON: () => 1 },
  /a/.exec('a'),
  new (class extends Array {})(),
  circular,
]
const THROWN = [
  Object.assign(new Error('taken', { cause: new RangeError('why') }), { name: 'Refusal', status: 409 }),
  new TypeError('type'),
  new SyntaxError('syntax'),
  new WalError('WAL_TRUNCATED', 'gone', { index: 7 }),
]
/** More than 8 MiB of UTF-8, in fewer characters. */
const tooLarge = () => '€'.repeat(2_800_000)

function describe(error: unknown): unknown {
  if (!(error instanceof Error)) return error
  const { name, message, constructor: type, cause } = error
  return { ...error, name, message, type, cause: describe(cause) }
}

function join(machine: Machine, options: object): Promise<Service> {
  const logger = { debug() {}, info() {}, warn() {}, error() {} }
  const all = { encoding: json(), reserveBytes: 0, logger, ...options }
  return shareWith('/service', all as never, new Process(machine)) as never
}

/** No other process may have the log open. */
export async function checkMessages(machine: Machine, run: Run, withLarge: boolean): Promise<void> {
  let runs = 0
  const serve = () => ({
    echo: (value: unknown) => ++runs && value,
    changed: (i: number) => ++runs && CHANGED[i],
    measure: (text: string) => ++runs && text.length,
    large: () => ++runs && tooLarge(),
    fail(i: number) {
      runs++
      throw THROWN[i]
    },
  })
  const services = [await join(machine, { serve }), await join(machine, { serve })]

  for (const service of services) {
    const expectCall = async (expected: unknown, expectedRuns: number, name: string, ...args: unknown[]) => {
      runs = 0
      const found = await service.call(name, ...args).catch(error => (name === 'fail' ? describe(error) : error.code))
      if (!isDeepStrictEqual([found, runs], [expected, expectedRuns])) run.alarm(`safety:message-changed:${name}`)
    }
    for (const value of UNCHANGED) await expectCall(value, 1, 'echo', value)
    await expectCall(undefined, 1, 'echo')
    await expectCall({}, 1, 'echo', { a: undefined })
    for (const [i, value] of CHANGED.entries()) {
      await expectCall('ERR_INVALID_ARG_TYPE', 0, 'echo', value)
      await expectCall('WAL_OUTCOME_UNKNOWN', 1, 'changed', i)
    }
    for (const [i, error] of THROWN.entries()) await expectCall(describe(error), 1, 'fail', i)
    for (const name of ['missing', 'toString']) await expectCall('WAL_UNSUPPORTED', 0, name)
    if (!withLarge || service.isOwner) continue
    await expectCall('WAL_ENTRY_TOO_LARGE', 0, 'echo', tooLarge())
    await expectCall('WAL_OUTCOME_UNKNOWN', 1, 'large')
    // Together, these exceed what may be waiting at once.
    for (let i = 0; i < 10; i++) await expectCall(8_000_000, 1, 'measure', 'x'.repeat(8_000_000))
  }
  for (const service of services.reverse()) await service.close()

  const failed = await join(machine, { onOwner: () => Promise.reject(new Error('Failed')) })
  await sleep(10)
  if (health(failed).ok) run.alarm('health:passes-after-onOwner-failed')
  await failed.close()

  for (const functions of [{ a: 1 }, new Map()]) {
    const error = await join(machine, { serve: () => functions }).catch(error => error)
    if (!(error instanceof TypeError)) run.alarm('safety:invalid-serve-accepted')
  }
}
