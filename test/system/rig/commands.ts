// The `walrus-wal` command, on a machine of its own. What it prints and backs up goes to the oracle like any other read.
import { execFile } from 'node:child_process'
import { existsSync } from 'node:fs'
import { addressOf, ROOT } from './machines.js'
import type { Oracle } from './oracle.js'
import { say, until } from './waiting.js'

/** The spare server's machine, which is otherwise idle. */
export const OPERATOR = 'n4'

const PROGRAM = 'dist/cli/walrus.cjs'
/** A command gives up on NATS after 30 s, and the kernel on a connection only after 127 s. */
const TIMEOUT_MS = 120_000

interface Outcome {
  status: number
  output: string
  errors: string
}

export function urlOf(servers: string[], log = 'rig'): string {
  return `nats://${servers.map(server => `${addressOf(server)}:4222`)}/${log}`
}

export class Commands {
  readonly #oracle: Oracle
  #count = 0

  constructor(oracle: Oracle) {
    this.#oracle = oracle
  }

  /** Rejects if the command hangs. */
  run(...args: string[]): Promise<Outcome> {
    const command = ['netns', 'exec', OPERATOR, process.execPath, PROGRAM, ...args]
    const options = { timeout: TIMEOUT_MS, killSignal: 'SIGKILL', maxBuffer: Infinity } as const
    return new Promise((resolve, reject) => {
      execFile('ip', command, options, (error, output, errors) => {
        if (error?.killed) return reject(new Error(`"${args.join(' ')}" did not end`))
        const status = Number(error?.code ?? 0)
        say(`  "${args.join(' ')}" exits with ${status} ${errors.replaceAll('\n', ' ').slice(0, 300)}`)
        resolve({ status, output, errors })
      })
    })
  }

  async expect(expected: number, ...args: string[]): Promise<void> {
    this.#expectStatus(expected, args, await this.run(...args))
  }

  /**
   * Rewinds a running consumer. If that stores a checkpoint between the command's read and its write, the seek is rightly
   * refused, so it is repeated. Any other failure is an alarm, and a refusal that lasts fails the scenario.
   */
  async rewind(log: string, consumer: string): Promise<void> {
    const args = ['consumers', 'seek', log, consumer, 'start']
    const outcome = await until(`a seek that ${consumer} does not overtake`, async () => {
      const attempt = await this.run(...args)
      return !attempt.errors.includes('WAL_CONSUMER_ACTIVE') && attempt
    })
    this.#expectStatus(0, args, outcome)
  }

  #expectStatus(expected: number, args: string[], { status, output }: Outcome): void {
    if (status !== expected)
      this.#oracle.alarm('a command has the wrong exit code', `${args.join(' ')}: ${status}\n${output}`)
  }

  /** If `cat` succeeds, it must have printed the entries up to `owed`. */
  async read(log: string, owed = this.#oracle.acknowledged): Promise<boolean> {
    const { status, output } = await this.run('cat', log, '--format', 'json')
    if (status !== 0) return false

    const entries = JSON.parse(output) as { index: number; data: { id: string } }[]
    this.#oracle.onRead(
      `cat ${++this.#count}`,
      entries.map(({ index, data }) => [index, data.id]),
    )
    const lastIndex = entries.at(-1)?.index ?? 0
    if (lastIndex < owed)
      this.#oracle.alarm('a command lacks acknowledged entries', `${log} has ${lastIndex} of ${owed}`)
    return true
  }

  /** A backup must have every entry that was acknowledged before it. If it fails, there must be none. */
  async backUp(url: string): Promise<{ directory: string; owed: number } | undefined> {
    const directory = `${ROOT}/backup-${++this.#count}`
    const owed = this.#oracle.acknowledged
    const { status } = await this.run('backup', url, directory)
    if (status !== 0) {
      if (existsSync(directory)) this.#oracle.alarm('a failed backup has its name', directory)
      return undefined
    }

    if (!(await this.read(directory, owed))) this.#oracle.alarm('a backup is unreadable', directory)
    return { directory, owed }
  }
}
