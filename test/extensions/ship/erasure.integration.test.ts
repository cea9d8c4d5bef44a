import { type ChildProcess, fork } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, readdirSync, readFileSync, readlinkSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { gunzipSync } from 'node:zlib'
import { rolldown } from 'rolldown'
import { describe, expect, it, onTestFinished } from 'vitest'
import { decodeHeader, ObjectCodec } from '../../../src/extensions/ship/archive/object.js'
import { type ArchiveStore, restoreWal, s3, verifyArchive } from '../../../src/extensions/ship/index.js'
import { followWal, text, type WalFollower } from '../../../src/index.js'
import { fromRoot } from '../../helpers/project.js'
import { bucket, credentials, S3Server } from '../../helpers/ship/s3-server.js'
import { tempDirectory } from '../../helpers/temp-directory.js'
import { type Command, ERASED_KEY, HOUR_MS, retention, SECRET, type Setup } from './erasure/protocol.js'

const PROGRAM = fromRoot('build', 'bundled', 'erasure-child.mjs')
const STEP_MS = HOUR_MS / 4

/** A child process that is started again, with its next kill point, whenever it has killed itself. */
class Child {
  readonly kills: string[] = []
  readonly notices = new Set<string>()
  readonly #setup: Omit<Setup, 'time'>
  readonly #killPoints: Setup['killAt'][]
  #process: ChildProcess | undefined
  #exit!: Promise<unknown[]>
  #answer: (index: number) => void = () => {}

  constructor(setup: Omit<Setup, 'time'>, killPoints: Setup['killAt'][]) {
    this.#setup = setup
    this.#killPoints = killPoints
    onTestFinished(async () => void (this.#process?.kill('SIGKILL') && (await this.#exit)))
  }

  async send(command: Command): Promise<number> {
    for (;;) {
      this.#process ??= this.#start(command.time)
      const answer = new Promise<number>(resolve => (this.#answer = resolve))
      this.#process.send(command, () => {}) // A failure shows as an exit.
      const result = await Promise.race([answer, this.#exit])
      if (typeof result === 'number') return result
      expect(result, 'exit of the service').toEqual([null, 'SIGKILL'])
      this.kills.push(this.#killPoints.shift()!)
      this.#process = undefined
    }
  }

  #start(time: number): ChildProcess {
    const child = fork(PROGRAM, [JSON.stringify({ ...this.#setup, time, killAt: this.#killPoints[0] })], {
      execArgv: [],
    })
    child.on('message', message =>
      typeof message === 'number' ? this.#answer(message) : this.notices.add(`${message}`),
    )
    this.#exit = once(child, 'exit')
    return child
  }
}

function fileHasSecret(path: string): boolean {
  const bytes = readFileSync(path)
  return (path.endsWith('.wal') && bytes[0] === 0x1f ? gunzipSync(bytes) : bytes).includes(SECRET)
}

function filesWithSecret(directory: string): string[] {
  return readdirSync(directory, { recursive: true, withFileTypes: true })
    .filter(entry => entry.isFile())
    .map(({ parentPath, name }) => join(parentPath, name))
    .filter(path => unlessDeleted(() => fileHasSecret(path)))
}

/** Deleted files that the followers in this process keep open. */
function openFilesWithSecret(root: string): string[] {
  if (!existsSync('/proc/self/fd')) return []
  return readdirSync('/proc/self/fd')
    .map(fd => `/proc/self/fd/${fd}`)
    .filter(path => unlessDeleted(() => readlinkSync(path).startsWith(root) && fileHasSecret(path)))
}

function unlessDeleted(check: () => boolean): boolean {
  try {
    return check()
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === 'ENOENT') return false
    throw error
  }
}

async function objectsWithSecret(store: ArchiveStore): Promise<string[]> {
  const codec = new ObjectCodec({})
  const found: string[] = []
  for (const { name } of await store.list('')) {
    const bytes = Buffer.from((await store.get(name)) ?? [])
    const parts: (Buffer | string)[] = [bytes]
    if (name.startsWith('objects/') && bytes.length > 0) {
      const header = decodeHeader(bytes)
      parts.push(JSON.stringify(await codec.decodeMetadata(bytes, header)), await codec.decodePayload(bytes, header))
    }
    if (parts.some(part => part.includes(SECRET))) found.push(name)
  }
  return found
}

async function entriesOf(reader: WalFollower<string>, from = 1) {
  const entries = await reader.replay({ from }).toArray()
  return Promise.all(entries.map(async entry => ({ ...entry, id: await reader.entryId(entry.index) })))
}

describe('erasing one customer from a busy log', () => {
  it('leaves no copy after the deadline and changes no other entry, despite kills', { timeout: 600_000 }, async () => {
    const bundle = await rolldown({
      input: fromRoot('test/extensions/ship/erasure/child.ts'),
      platform: 'node',
      external: /^[@\w]/,
    })
    await bundle.write({ file: PROGRAM, format: 'esm', codeSplitting: false }).finally(() => bundle.close())
    const server = new S3Server('minio')
    onTestFinished(() => server.stop())
    await server.start()
    const root = tempDirectory('erasure')
    onTestFinished(() => rmSync(root, { recursive: true }))
    const [log, restored] = [join(root, 'log'), join(root, 'restored')]
    const location = { endpoint: server.endpoint, bucket, credentials }
    const store = s3(location)
    const follow = async (directory: string) => {
      const follower = await followWal(directory, { encoding: text() })
      onTestFinished(() => follower.close())
      return follower
    }

    let time = Date.now() - 24 * HOUR_MS
    const service = new Child({ directory: log, s3: location }, ['compaction', 'refresh', 'prune'])
    await service.send({ name: 'sync', time })
    const follower = await follow(log)
    const deletion = await service.send({ name: 'delete', time })
    await follower.waitForCommit(deletion)
    const seen = await entriesOf(follower)
    const isErased = ({ key, index }: (typeof seen)[number]) => key === ERASED_KEY && index < deletion
    expect(seen.filter(isErased).length).toBeGreaterThanOrEqual(300)
    for (const found of [filesWithSecret(log), await objectsWithSecret(store)]) expect(found.length).toBeGreaterThan(1)

    expect(await service.send({ name: 'compact', time })).toBeGreaterThanOrEqual(deletion)
    expect(filesWithSecret(log)).toEqual([])
    expect(service.notices).toEqual(new Set(['consumed deletion']))
    const compactedAt = time
    while (time < compactedAt + retention.refreshMs + 1.25 * retention.maxAgeMs + HOUR_MS) {
      time += STEP_MS
      await service.send({ name: 'sync', time })
      seen.push(...(await entriesOf(follower, seen.at(-1)!.index + 1)))
    }
    const lastIndex = await service.send({ name: 'stop', time })
    expect(service.kills).toEqual(['compaction', 'refresh', 'prune'])

    await follower.waitForCommit(lastIndex)
    seen.push(...(await entriesOf(follower, seen.at(-1)!.index + 1)))
    expect(seen).toHaveLength(lastIndex)
    await restoreWal(store, restored)
    for (const reader of [follower, await follow(log), await follow(restored)]) {
      expect(await entriesOf(reader)).toEqual(seen.filter(entry => !isErased(entry)))
      expect((await reader.verify()).findings).toEqual([])
    }
    expect([...filesWithSecret(root), ...openFilesWithSecret(root), ...(await objectsWithSecret(store))]).toEqual([])
    expect(await verifyArchive(store, { full: true })).toMatchObject({ ok: true })
  })
})
