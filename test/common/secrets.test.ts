// Each call gets a secret where a user could put it by mistake.
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { inspect } from 'node:util'
import { expect, it, onTestFinished, vi } from 'vitest'
import { createProgram } from '../../src/cli/main.js'
import { forwardToHttp } from '../../src/extensions/http/index.js'
import { inspectorFor } from '../../src/extensions/inspector/index.js'
import { openJetStreamWal } from '../../src/extensions/jetstream/index.js'
import { pruneArchive, restoreWal, s3, shipWal, verifyArchive } from '../../src/extensions/ship/index.js'
import { openWal, readModel, type Wal } from '../../src/index.js'
import { useWorkingDirectory, walrus } from '../helpers/cli/in-process.js'
import { openLog } from '../helpers/open-log.js'
import { MemoryStore } from '../helpers/ship/memory-store.js'
import { rejection } from '../helpers/waiting.js'

useWorkingDirectory()

const SECRET = '0123456789abcdef'.repeat(5)
const secret = SECRET as never
const url = `https://user:${SECRET}@localhost:1` as never
const store = new MemoryStore()
const connection = { request() {}, subscribe() {}, closed() {} } as never
const forward = (wal: Wal<string>, options: object) =>
  forwardToHttp(wal.consumer('a'), { url: 'http://localhost:1', ...options })

const calls: [name: string, call: (wal: Wal<string>) => unknown][] = [
  ["'encryptionKey' of restoreWal()", () => restoreWal(store, 'a', { encryptionKey: secret })],
  ["'encryptionKey' of verifyArchive()", () => verifyArchive(store, { encryptionKey: secret })],
  ["'encryptionKey' of pruneArchive()", () => pruneArchive(store, { maxAgeMs: 1e9, encryptionKey: secret })],
  ['restoreWal() takes an options object', () => restoreWal(store, 'a', secret)],
  ["'store' of restoreWal()", () => restoreWal(url, 'a')],
  ["'encryption'", wal => shipWal(wal, store, { encryption: secret })],
  ["'encryption.key'", wal => shipWal(wal, store, { encryption: { keyId: 'a', key: secret } })],
  ["'encryption.keyId'", wal => shipWal(wal, store, { encryption: { keyId: SECRET.repeat(4), key: secret } })],
  ["no option 'encryptionKey'", wal => shipWal(wal, store, { encryptionKey: SECRET } as never)],
  ['s3() takes an options object', () => s3(url)],
  ["'bucket'", () => s3({ bucket: url })],
  ["'client'", () => s3({ bucket: 'backups', client: url })],
  ["'credentials'", () => s3({ bucket: 'backups', credentials: secret })],
  ["'endpoint'", () => s3({ bucket: 'backups', endpoint: url })],
  ["'token'", wal => inspectorFor(wal, { token: `${SECRET}\n` })],
  ['inspectorFor() takes an options object', wal => inspectorFor(wal, secret)],
  ['forwardToHttp() takes an options object', wal => forwardToHttp(wal.consumer('a'), url)],
  ["'url'", wal => forward(wal, { url: `user:${SECRET}@localhost` })],
  ["'headers'", wal => forward(wal, { headers: `Bearer ${SECRET}` })],
  ["'agent'", wal => forward(wal, { agent: url })],
  ["'connection'", () => openJetStreamWal(url, 'a')],
  ["'monitorUrl'", () => openJetStreamWal(connection, 'a', { monitorUrl: url })],
  ["'lock'", () => openWal('a', { lock: url })],
  ["'database'", wal => readModel(wal, 'a', { database: url, tables: ['a'], apply() {} })],
]

it.each(calls)('shows no secret in the error about %s', async (name, call) => {
  await using wal = await openLog()
  const shown = inspect(await rejection((async () => call(wal))()), { depth: null })
  expect(shown).toContain(name)
  expect(shown).not.toContain(SECRET.slice(0, 16))
})

it.each([`user:${SECRET}@localhost`, `http://user:${SECRET}/@localhost`])(
  'shows no password of an invalid AWS_ENDPOINT_URL %#',
  async endpoint => {
    vi.stubEnv('AWS_ENDPOINT_URL', endpoint)
    onTestFinished(() => void vi.unstubAllEnvs())
    const credentials = { accessKeyId: 'a', secretAccessKey: 'b' }
    const shown = inspect(await rejection(s3({ bucket: 'backups', credentials }).get('a')), { depth: null })
    expect(shown).toContain('AWS_ENDPOINT_URL')
    expect(shown).not.toContain(SECRET)
  },
)

it('shows no session token that S3 repeats in its refusal', async () => {
  const server = createServer((request, response) => {
    const token = request.headers['x-amz-security-token']
    response
      .writeHead(400)
      .end(`<Error><Code>ExpiredToken</Code><Message>No</Message><Token-0>${token}</Token-0></Error>`)
  })
  onTestFinished(() => void server.close().closeAllConnections())
  await once(server.listen(0, '127.0.0.1'), 'listening')

  const endpoint = `http://127.0.0.1:${(server.address() as AddressInfo).port}`
  const credentials = { accessKeyId: 'a', secretAccessKey: 'b', sessionToken: SECRET }
  const shown = inspect(await rejection(s3({ bucket: 'backups', endpoint, credentials }).get('a')), { depth: null })
  expect(shown).toContain('ExpiredToken')
  expect(shown).not.toContain(SECRET)
})

it.each([
  [`verify-archive . --key-file ${SECRET}`, '--key-file'],
  [`verify-archive s3://user:${SECRET}@bucket`, 'bucket name'],
  [`verify-archive ${url}/bucket`, 's3://bucket/prefix'],
])('shows no secret in the error of the command %#', async (command, message) => {
  const { err } = await walrus(command)
  expect(err).toContain(message)
  expect(err).not.toContain(SECRET)
})

it('shows no value of an unknown flag', () => {
  const write = vi.spyOn(process.stderr, 'write').mockReturnValue(true)
  onTestFinished(() => write.mockRestore())
  const program = createProgram('0').exitOverride()
  expect(() => program.parse([`--key=${SECRET}`], { from: 'user' })).toThrow()
  expect(write.mock.calls[0]).toEqual(["error: unknown option '--key'\n"])
})
