import { type ChildProcess, spawn } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { expect, onTestFinished } from 'vitest'
import type { NatsCluster } from '../jetstream/cluster.js'
import { killProcess } from '../jetstream/server.js'
import { runNode } from '../process.js'
import { fromRoot, projectRoot } from '../project.js'

export const page = readFileSync(fromRoot('docs/guides/jetstream.md'), 'utf8')

const reference = readFileSync(fromRoot('docs/reference/jetstream.md'), 'utf8')

/** Extracts the code block that follows a heading of the guide or the reference, as JavaScript. */
export function extractProgram(heading: string): string {
  const code = (page + reference).split(`\n## ${heading}\n`)[1]?.match(/```ts no-run\n(.*?)```/s)?.[1]
  if (code === undefined) throw new Error(`The JetStream pages have no program under '${heading}'`)
  return code.replaceAll(/: (string|number)\b/g, '').replaceAll('await using', 'const')
}

/** The guide's open with its connection, for a server whose log 'sales' keeps every entry and has no schema. */
export function guideOpening(): string {
  return extractProgram('Change how you open the log')
    .replace("'weather'", "'sales'")
    .replace('json({ schema })', 'json()')
    .replaceAll(/^(import \{ z \}|const schema| {2}retention:).*\n/gm, '')
    .concat(`${/`(wal\.once.*)`/.exec(page)![1]}\n`)
}

/** Runs the guide's step that creates a log, against a server that must accept connections. */
export async function createLog(server: string, name = 'sales'): Promise<void> {
  const code = extractProgram('Create the log').replace('127.0.0.1:4222', server).replace("'weather'", `'${name}'`)
  const { ended, output } = await runNode(['--input-type=module', '--eval', code], {
    cwd: projectRoot,
    timeoutMs: 100_000,
  })
  expect(ended, output).toBe(0)
}

/** Like createLog(), once the cluster's first server is ready. */
export async function createLogOn(cluster: NatsCluster, name?: string): Promise<void> {
  await (await cluster.connect('n1')).close()
  await createLog(cluster.rewriteAddresses('127.0.0.1:4222'), name)
}

/** A child process that is killed when the test ends. */
export class Program {
  readonly #child: ChildProcess
  #output = ''

  constructor(code: string) {
    const args = ['--input-type=module', '--eval', code]
    // In the project, so that the program finds the package by its name.
    this.#child = spawn(process.execPath, args, { cwd: projectRoot, stdio: ['ignore', 'pipe', 'inherit'] })
    this.#child.stdout!.setEncoding('utf8').on('data', (text: string) => {
      this.#output += text
    })
    onTestFinished(() => this.kill())
  }

  /** The complete lines printed so far. */
  get lines(): string[] {
    return this.#output.split('\n').slice(0, -1)
  }

  get pid(): number {
    return this.#child.pid!
  }

  kill(): Promise<void> {
    return killProcess(this.#child)
  }
}
