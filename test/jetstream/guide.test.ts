import { type ChildProcess, execFileSync, spawn } from 'node:child_process'
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout } from 'node:timers/promises'
import { beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { assertBuildIsFresh, fromRoot, projectRoot } from '../helpers/project.js'
import { NatsCluster } from './cluster.js'
import { eventually } from './helpers.js'
import { killProcess } from './server.js'

const page = readFileSync(fromRoot('docs/guides/jetstream.md'), 'utf8')

/** Extracts the code block that follows a file name in the guide. */
function extractProgram(name: string): string {
  const code = page.split(`\`${name}\``)[1]?.match(/```ts no-run\n(.*?)```/s)?.[1]
  if (code === undefined) throw new Error(`docs/guides/jetstream.md has no program ${name}`)
  return code
}

describe('the quick start of the JetStream guide', () => {
  beforeAll(assertBuildIsFresh)

  it('refers to configuration files that exist', () => {
    const from = /cp node_modules\/walrus-wal\/(\S+) \./.exec(page)![1]!
    const found = execFileSync('sh', ['-c', `ls ${from}`], { cwd: projectRoot, encoding: 'utf8' })
    expect(found.trim().split('\n')).toEqual([1, 2, 3].map(n => `docs/cluster/n${n}.conf`))
  })

  it('keeps its tail running through a server kill and a writer restart', async () => {
    const cluster = await NatsCluster.start({ running: false })
    onTestFinished(() => cluster.remove())
    // Inside the project, so that the programs find the package by its name.
    mkdirSync(fromRoot('build'), { recursive: true })
    const directory = mkdtempSync(fromRoot('build/first-steps-'))
    onTestFinished(() => rmSync(directory, { recursive: true }))
    const start = (name: string) => {
      const path = join(directory, name)
      writeFileSync(path, cluster.rewriteAddresses(extractProgram(name)))
      return new Program(path)
    }
    // The program must also work if it starts before the servers.
    const writer = start('write.mjs')
    await setTimeout(1000)
    for (const name of cluster.names) cluster.startNode(name)
    await eventually(() => writer.lines.length >= 2)
    const tail = start('tail.mjs')
    await eventually(() => tail.lines.length >= 3)
    expect(writer.lines.slice(0, 2)).toEqual(['stored as 1', 'stored as 2'])
    expect(tail.lines.slice(0, 2)).toEqual(["1 { item: 'tea', cups: 1 }", "2 { item: 'tea', cups: 2 }"])
    await cluster.kill('n1')
    const before = tail.lines.length
    await eventually(() => tail.lines.length >= before + 3)
    await writer.kill()
    const stored = writer.lines.length
    const restarted = start('write.mjs')
    await eventually(() => restarted.lines.length >= 1 && tail.lines.length >= stored + 1)
    const indexes = tail.lines.map(line => Number.parseInt(line, 10))
    expect(indexes).toEqual(indexes.map((_, i) => i + 1))
  })
})

/** A child process that is killed when the test ends. */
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

  /** The complete lines printed so far. */
  get lines(): string[] {
    return this.#output.split('\n').slice(0, -1)
  }

  kill(): Promise<void> {
    return killProcess(this.#child)
  }
}
