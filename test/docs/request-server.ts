// Builds server processes from the samples of the ingestion guide.
import { expect } from 'vitest'
import { eventually } from '../helpers/jetstream/logs.js'
import { startProgram } from '../helpers/program.js'
import { sample } from '../helpers/samples/programs.js'

export const PAGE = 'guides/exactly-once-ingestion.md'

/** Fails if the guide no longer has the text. */
export function replace(code: string, text: string, replacement: string): string {
  expect(code).toContain(text)
  return code.replace(text, replacement)
}

/** The guide's first sample, and the handler that contains `marker`. */
export function serverCode(marker = 'const server ='): string {
  return sample(PAGE, 'function store(') + replace(sample(PAGE, marker), '8080', 'Number(process.argv[2])')
}

/** The buffer for PostgreSQL, with the guide's server and its shutdown in place of steps 2 and 3. It prints its port. */
export function bufferServerCode(): string {
  const buffer = sample('guides/postgres.md', 'new pg.Client')
  const [steps] = /^\/\/ 2\..*^await wal\.append.*?\n/ms.exec(buffer)!
  const intake = sample(PAGE, 'function store(')
  const listening = "0, '127.0.0.1', function () { console.log(this.address().port) }"
  const server = [
    ...intake.match(/^import .* from 'node:.*/gm)!,
    intake.slice(intake.indexOf('const limits')),
    replace(sample(PAGE, 'const server ='), "8080, '127.0.0.1'", listening),
    sample(PAGE, 'SIGTERM'),
  ]
  return replace(buffer, steps, server.join('\n'))
}

/** Resolves once the server answers. */
export async function startServer(cwd: string, port: number) {
  const program = startProgram(cwd, 'main.mjs', String(port))
  const answers = () => fetch(`http://127.0.0.1:${port}`, { headers: { connection: 'close' } }).catch(() => false)
  await eventually(() => program.child.exitCode !== null || answers())
  expect(program.child.exitCode, program.stderr).toBeNull()
  return program
}
