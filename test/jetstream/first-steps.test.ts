import { type ChildProcess, execFileSync, spawn } from 'node:child_process'
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout } from 'node:timers/promises'
import { beforeAll, describe, expect, it, onTestFinished, vi } from 'vitest'
import { assertBuildIsFresh, fromRoot, projectRoot } from '../helpers/project.js'
import { NatsCluster } from './cluster.js'
import { NO_SERVER, natsServer } from './server.js'

const page = readFileSync(fromRoot('docs/guides/jetstream.md'), 'utf8')

/** The program that the page says to store under a name. */
function programOf(name: string): string {
  const code = page.split(`\`${name}\``)[1]?.match(/```ts no-run\n(.*?)```/s)?.[1]
  if (code === undefined) throw new Error(`docs/guides/jetstream.md has no program ${name}`)
  return code
}

describe.skipIf(natsServer === undefined)(
  `the first steps of docs/guides/jetstream.md (${natsServer ? 'a' : NO_SERVER})`,
  () => {
    beforeAll(assertBuildIsFresh)

    it('copy configurations that the package has', () => {
      const from = /cp node_modules\/walrus-wal\/(\S+) \./.exec(page)![1]!
      const found = execFileSync('sh', ['-c', `ls ${from}`], { cwd: projectRoot, encoding: 'utf8' })
      expect(found.trim().split('\n')).toEqual([1, 2, 3].map(n => `docs/cluster/n${n}.conf`))
    })

    it('lead to a log with a tail, which goes on when a server is killed and when the writer is started again', async () => {
      const cluster = await NatsCluster.start({ running: false })
      onTestFinished(() => cluster.remove())
      // Inside the project, so that the programs find the package by its name.
      mkdirSync(fromRoot('build'), { recursive: true })
      const directory = mkdtempSync(fromRoot('build/first-steps-'))
      onTestFinished(() => rmSync(directory, { recursive: true }))
      const start = (name: string) => {
        const path = join(directory, name)
        writeFileSync(path, cluster.placed(programOf(name)))
        return new Program(path)
      }
      // On a busy machine the servers listen only after the program has looked for them.
      const writer = start('write.mjs')
      await setTimeout(1000)
      for (const name of cluster.names) await cluster.startOne(name)
      await printed(() => writer.lines.length >= 2)
      const tail = start('tail.mjs')
      await printed(() => tail.lines.length >= 3)
      expect(writer.lines.slice(0, 2)).toEqual(['stored as 1', 'stored as 2'])
      expect(tail.lines.slice(0, 2)).toEqual(["1 { item: 'tea', cups: 1 }", "2 { item: 'tea', cups: 2 }"])
      await cluster.kill('n1')
      const before = tail.lines.length
      await printed(() => tail.lines.length >= before + 3)
      await writer.kill()
      const stored = writer.lines.length
      const again = start('write.mjs')
      await printed(() => again.lines.length >= 1 && tail.lines.length >= stored + 1)
      const indexes = tail.lines.map(line => Number.parseInt(line, 10))
      expect(indexes).toEqual(indexes.map((_, at) => at + 1))
    })
  },
)

/** Servers that elect a leader on a busy machine take their time. */
function printed(enough: () => boolean): Promise<unknown> {
  return vi.waitUntil(enough, { timeout: 30_000, interval: 50 })
}

/** One that runs until the test is over. */
class Program {
  readonly #child: ChildProcess
  #output = ''

  constructor(path: string) {
    this.#child = spawn(process.execPath, [path], { stdio: ['ignore', 'pipe', 'inherit'] })
    this.#child.stdout!.setEncoding('utf8').on('data', (text: string) => {
      this.#output += text
    })
    onTestFinished(() => this.kill())
  }

  /** What it has printed, whole lines. */
  get lines(): string[] {
    return this.#output.split('\n').slice(0, -1)
  }

  async kill(): Promise<void> {
    if (this.#child.exitCode !== null || this.#child.signalCode !== null) return
    const ended = new Promise(resolve => this.#child.once('close', resolve))
    this.#child.kill('SIGKILL')
    await ended
  }
}
