import { mkdtemp, readdir, readFile, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterEach, beforeEach } from 'vitest'
import type { Wal, WalOptions } from '../../src/index.js'
import { text, verifyWal } from '../../src/index.js'
import {
  type ServeOptions,
  type StandbyOptions,
  type StandbyWal,
  serveWal,
  standbyWal,
  type WalServer,
} from '../../src/ship/index.js'
import { openLog } from '../helpers/open-log.js'

export const SECRET = 'what only the two of them know'

/** A directory for a test, and everything in it that has to be closed. */
export class Scene {
  root = ''
  readonly #open: { close(): Promise<void> }[] = []

  async begin(): Promise<void> {
    this.root = await mkdtemp(join(tmpdir(), 'walrus-standby-'))
  }

  async end(): Promise<void> {
    for (const one of this.#open.splice(0).reverse()) await one.close().catch(() => undefined)
    await rm(this.root, { recursive: true, force: true })
  }

  keep<T extends { close(): Promise<void> }>(one: T): T {
    this.#open.push(one)
    return one
  }

  path(name: string): string {
    return join(this.root, name)
  }

  async writer(name = 'writer', options: WalOptions = {}): Promise<Wal<string>> {
    return this.keep(await openLog(this.path(name), options))
  }

  async serve(wal: Wal<string>, options: ServeOptions = {}): Promise<WalServer & { port: number }> {
    const server = this.keep(await serveWal(wal, { host: '127.0.0.1', port: 0 }, { secret: SECRET, ...options }))
    return Object.assign(server, { port: Number(server.address!.split(':').at(-1)) })
  }

  async standby(address: string | number, name = 'standby', options: StandbyOptions = {}): Promise<StandbyWal<string>> {
    const retry = { minDelayMs: 5, maxDelayMs: 50 }
    const at = typeof address === 'number' ? `127.0.0.1:${address}` : address
    return this.keep(
      await standbyWal(at, this.path(name), { secret: SECRET, retry, pollIntervalMs: 5, ...options, encoding: text() }),
    )
  }

  /** A writer, served, and a standby that has all there is. */
  async pair(options: WalOptions = {}) {
    const wal = await this.writer('writer', options)
    const server = await this.serve(wal)
    const standby = await this.standby(server.port)
    await standby.replication.waitForLive()
    return { wal, server, standby }
  }
}

/** A scene for each test of the file. */
export function scenes(): Scene {
  const scene = new Scene()
  beforeEach(() => scene.begin())
  afterEach(() => scene.end())
  return scene
}

/** What is in a log, from its first entry on. */
export async function contentOf(reader: Pick<Wal<string>, 'replay'>): Promise<object[]> {
  const entries: object[] = []
  for await (const { index, term, timestamp, data, checksum, transactionId } of reader.replay())
    entries.push({ index, term, timestamp, data, checksum, transactionId })
  return entries
}

/** Every segment of the copy begins with the bytes of the writer's. */
export async function segmentBytes(directory: string): Promise<Map<string, Buffer>> {
  const names = (await readdir(directory)).filter(name => name.endsWith('.wal')).sort()
  return new Map(await Promise.all(names.map(async name => [name, await readFile(join(directory, name))] as const)))
}

export async function isWhole(directory: string): Promise<boolean> {
  const report = await verifyWal(directory)
  if (!report.ok) throw new Error(JSON.stringify(report.findings, undefined, 2))
  return report.ok
}

export async function fill(wal: Wal<string>, count: number, what = 'entry'): Promise<void> {
  await Promise.all(Array.from({ length: count }, (_, i) => wal.append(`${what} ${i} ${'x'.repeat(i % 200)}`)))
}

/** Waits for what takes a while, and says what it was. */
export async function soon(holds: () => boolean, what = holds.toString()): Promise<void> {
  const deadline = Date.now() + 20_000
  while (!holds()) {
    if (Date.now() > deadline) throw new Error(`still not so after 20 s: ${what}`)
    await new Promise(resolve => setTimeout(resolve, 2))
  }
}
