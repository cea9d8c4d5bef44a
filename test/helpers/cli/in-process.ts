import { readdirSync, readFileSync, rmSync, statSync } from 'node:fs'
import { Readable } from 'node:stream'
import { afterEach, beforeEach, vi } from 'vitest'
import { createProgram } from '../../../src/cli/main.js'
import { withoutSlowSyncs } from '../printed.js'
import { tempDirectory } from '../temp-directory.js'

/** Runs each test in an empty working directory. */
export function useWorkingDirectory(): void {
  const original = process.cwd()
  let directory: string
  beforeEach(() => {
    directory = tempDirectory('cli')
    process.chdir(directory)
  })
  afterEach(() => {
    process.chdir(original)
    rmSync(directory, { recursive: true })
  })
}

/** Runs the CLI without the cost of a child process. A string `command` is split at spaces. */
export async function walrus(command: string | string[], ...input: (string | Buffer)[]) {
  const stdout: Buffer[] = []
  const stderr: Buffer[] = []
  const listeners = process.stdout.listeners('error')
  const spies = [
    vi.spyOn(process, 'stdin', 'get').mockReturnValue(Readable.from(input.map(chunk => Buffer.from(chunk))) as never),
    vi.spyOn(process.stdout, 'write').mockImplementation(chunk => stdout.push(Buffer.from(chunk)) > 0),
    vi.spyOn(process.stderr, 'write').mockImplementation(chunk => stderr.push(Buffer.from(chunk)) > 0),
  ]
  try {
    await createProgram('0').parseAsync(typeof command === 'string' ? command.split(' ') : command, { from: 'user' })
    const bytes = Buffer.concat(stdout)
    return { status: process.exitCode ?? 0, bytes, out: bytes.toString(), err: withoutSlowSyncs(stderr.join('')) }
  } finally {
    process.exitCode = undefined
    for (const spy of spies) spy.mockRestore()
    for (const listener of process.stdout.listeners('error'))
      if (!listeners.includes(listener)) process.stdout.off('error', listener as () => void)
  }
}

/** Runs `cat` or `tail` and returns the indexes that it prints. */
export async function indexes(command: string, ...args: string[]): Promise<number[]> {
  const { status, out, err } = await walrus([...command.split(' '), ...args, '--format', 'json'])
  if (status !== 0) throw new Error(err)
  return JSON.parse(out).map(({ index }: { index: number }) => index)
}

/** The content of every file under the working directory. */
export function fileContents(): [string, string][] {
  const paths = readdirSync('.', { recursive: true, encoding: 'utf8' }).sort()
  return paths.map(path => [path, statSync(path).isFile() ? readFileSync(path, 'base64') : ''])
}
