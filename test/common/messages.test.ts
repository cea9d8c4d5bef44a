import { pipeline } from 'node:stream/promises'
import { inspect } from 'node:util'
import { expect, test } from 'vitest'
import { openMemoryWal } from '../../src/extensions/testing/index.js'
import { bytes, type Encoding, health, json, type Wal } from '../../src/index.js'
import { printable } from '../../src/util/printable.js'

const CONTROLS = 'a\r\u001b[1m\u009b\u2028\u202e'
const LONG = 'x'.repeat(100_000)

const validate = (value: unknown) => (typeof value === 'string' ? { issues: [{ message: `not ${value}` }] } : {})
const schema = { '~standard': { version: 1, vendor: 'test', validate } } as const
const importLine = (wal: Wal<unknown>, line: string) =>
  pipeline([`${line}\n`], wal.writable({ input: 'lines', as: 'json' }))

test.each<[string, (wal: Wal<unknown>) => unknown]>([
  ['a key', wal => wal.append(1, { key: `\n${CONTROLS}`, expectedVersion: 3 })],
  ['an option', wal => wal.replay({ key: CONTROLS + LONG })],
  ['an event id', wal => wal.readable({ as: 'sse', lastEventId: CONTROLS + LONG })],
  ['the name of a consumer', wal => wal.consumer(CONTROLS + LONG)],
  ['the name of a header', wal => wal.append(1, { headers: { [CONTROLS + LONG]: 1 as never } })],
  ['the name of a property', wal => wal.append({ [CONTROLS + LONG]: Number.NaN })],
  ["a schema's message", wal => wal.append(CONTROLS + LONG)],
  ['an invalid line', wal => importLine(wal, CONTROLS)],
  ['a number', wal => importLine(wal, '7'.repeat(100_000))],
])('a message that quotes %s is one short line', async (_, fail) => {
  await using wal = await openMemoryWal({ encoding: json({ schema }) })
  const { message } = await (async () => fail(wal))().then(
    () => expect.unreachable(),
    (error: Error) => error,
  )
  expect(message).toMatch(/^[ -~]{20,1000}$/)
})

test.each<[string, (wal: Wal<unknown>) => Promise<unknown>]>([
  ['an invalid line', wal => importLine(wal, CONTROLS)],
  ['an entry that is not JSON', async wal => wal.get(await wal.append(CONTROLS))],
])('the cause of the error for %s is safe to print too', async (_, fail) => {
  const encoding = { name: 'json', encode: bytes().encode, decode: json().decode } as Encoding<unknown>
  await using wal = await openMemoryWal({ encoding })
  const error = (await fail(wal).catch(error => error)) as Error
  expect(error.cause).toBeInstanceOf(SyntaxError)
  expect(inspect(error)).toMatch(/^[ -~\n]+$/)
})

test("health() escapes the message of a handler's error", async () => {
  await using wal = await openMemoryWal({ encoding: json<string>() })
  await wal.append(`\n${CONTROLS}`)
  const running = wal.consumer('mail').run(([entry]) => Promise.reject(new Error(`no user ${entry!.data}`)), {
    onError: () => 'stop',
  })
  await expect(running).rejects.toThrow('no user')
  expect(health(wal).reasons).toEqual([expect.stringMatching(/^Consumer mail has stopped: no user [ -~]+$/)])
})

test('the properties of an error keep the value as it is', async () => {
  await using wal = await openMemoryWal({ encoding: json() })
  await expect(wal.append(1, { key: 'a\nb', expectedVersion: 3 })).rejects.toMatchObject({
    key: 'a\nb',
    message: expect.stringContaining(String.raw`'a\nb'`),
  })
})

test('a shortened text keeps both ends, and is not changed again', () => {
  const text = printable(`problem${'\n👍'.repeat(100)}advice`, 40)
  expect(text).toMatch(/^problem.*\.\.\..*advice$/)
  expect(text.isWellFormed()).toBe(true)
  expect(printable(text, 40)).toBe(text)
})
