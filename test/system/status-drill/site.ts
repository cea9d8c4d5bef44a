import { type ChildProcess, fork, spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { expect, vi } from 'vitest'
import type { Problem } from '../../../src/common/types/reports.js'
import { fromRoot } from '../../helpers/project.js'
import { spawnSync } from '../../helpers/sync-process.js'

export const BAD_INDEX = 7
/** The message of the readers' error. */
export const QUOTE = 'refused row of customer-4711'
/** In a property of that error. */
const SECRET = 'token-in-a-property'

const BIN = fromRoot(JSON.parse(readFileSync(fromRoot('package.json'), 'utf8')).bin['walrus-wal'])
const WAIT = { timeout: 100_000, interval: 1000 }

export const READERS = ['consumer', 'http', 'project', 'readModel', 'scanLog', 'shipper'] as const

export interface ServiceOptions {
  readers?: readonly (typeof READERS)[number][]
  mode?: 'stops' | 'hangs' | 'slow' | 'unreachable'
  maxBytes?: number
  stallTimeoutMs?: number
  badIndex?: number
}

export interface Expected {
  name?: string
  index?: number
  text?: string
  /** False if the problem need not have a time. */
  isDated?: boolean
}

interface Info {
  code: number
  health: { ok: boolean; reportedAt?: number; problems: (Problem & { next: string })[] }
  writer: { state: string }
  consumers: { name: string; state: string }[]
}

/** A service, and an operator who has only `walrus-wal info`. */
export class Site implements AsyncDisposable {
  readonly #home = mkdtempSync(join(tmpdir(), 'walrus-status-'))
  readonly disk = join(this.#home, 'disk')
  readonly log = join(this.disk, 'log')
  readonly #beganAt = Date.now()
  #options: ServiceOptions = {}
  #service: { child: ChildProcess; exited: Promise<unknown> } | undefined
  #isMounted = false

  async [Symbol.asyncDispose](): Promise<void> {
    await this.kill()
    if (this.#isMounted) spawnSync('umount', [this.disk])
    rmSync(this.#home, { recursive: true })
  }

  mountSmallDisk(): void {
    mkdirSync(this.disk)
    this.#isMounted = spawnSync('mount', ['-t', 'tmpfs', '-o', 'size=4m', 'none', this.disk]).status === 0
    expect(this.#isMounted).toBe(true)
  }

  /** Without options, it uses those of the last start. */
  async start(options = this.#options): Promise<void> {
    this.#options = options
    const all = { readers: [], stallTimeoutMs: 1500, badIndex: BAD_INDEX, quote: QUOTE, secret: SECRET, ...options }
    const program = fromRoot('test/system/status-drill/service.mjs')
    const child = fork(program, [this.#home, JSON.stringify(all)], { execArgv: ['--no-warnings'] })
    this.#service = { child, exited: once(child, 'exit') }
    await this.#answer()
  }

  /** Calls one of the `commands` in service.mjs. */
  ask(command: string, ...args: unknown[]): Promise<unknown> {
    this.#service!.child.send([command, ...args])
    return this.#answer()
  }

  async #answer(): Promise<unknown> {
    const { child, exited } = this.#service!
    const message = await Promise.race([once(child, 'message'), exited.then(() => undefined)])
    if (message === undefined) throw new Error('The service has exited.')
    return message[0].result
  }

  signal(signal: NodeJS.Signals): void {
    this.#service?.child.kill(signal)
  }

  async kill(): Promise<void> {
    this.signal('SIGKILL')
    await this.#service?.exited
  }

  async stop(): Promise<void> {
    await this.ask('close')
    await this.kill()
  }

  break(): void {
    writeFileSync(join(this.#home, 'broken'), '')
  }

  mend(): void {
    rmSync(join(this.#home, 'broken'))
  }

  async info(): Promise<Info> {
    const child = spawn(process.execPath, [BIN, 'info', this.log, '--json'])
    const [out, err, [code]] = await Promise.all([text(child.stdout), text(child.stderr), once(child, 'exit')])
    expect(out, err).toContain('"health"')
    expect(out).not.toContain(SECRET)
    return { code, ...JSON.parse(out) }
  }

  async waitFor(expected: object): Promise<void> {
    await vi.waitFor(async () => expect(await this.info()).toMatchObject(expected), WAIT)
  }

  /** Waits for an alarm. `kinds` lists every kind that may appear. The first one must, with the `expected` fields. */
  async waitForAlarm(kinds: Problem['kind'][], expected: Expected = {}): Promise<void> {
    const { name, index, text = '', isDated = true } = expected
    const wanted = {
      kind: kinds[0],
      message: expect.stringContaining(text),
      ...(name !== undefined && { name: expect.stringContaining(name) }),
      ...(index !== undefined && { index }),
      ...(isDated && { since: expect.toSatisfy(since => since >= this.#beganAt && since <= Date.now()) }),
    }
    await vi.waitFor(async () => {
      const { code, health } = await this.info()
      expect(health.problems).toContainEqual(expect.objectContaining(wanted))
      expect([code, health.ok]).toEqual([3, false])
      for (const { kind, message, next } of health.problems) {
        expect(kinds).toContain(kind)
        expect(next).toContain('runbook.md#')
        expect(message + next).not.toMatch(/delete(View|Consumer)|--force/)
      }
    }, WAIT)
  }

  /** The files of the log that contain the message of the readers' error. */
  filesWithQuote(): string[] {
    const files = readdirSync(this.log, { recursive: true, withFileTypes: true }).filter(entry => entry.isFile())
    const paths = files.map(file => join(file.parentPath, file.name))
    return paths.filter(path => readFileSync(path).includes(QUOTE))
  }
}
