// A command in our advice must name the same directory after a shell has read it.
import { readFileSync, writeFileSync } from 'node:fs'
import { resolve } from 'node:path'
import { describe, expect, it } from 'vitest'
import { openWal, text } from '../../src/index.js'
import { useWorkingDirectory, walrus } from '../helpers/cli/in-process.js'
import { execFileSync } from '../helpers/sync-process.js'

useWorkingDirectory()

/** The path in the quoted command that starts with `verb`, as a shell passes it on. */
function pathIn(output: string, verb: string): string {
  const [, word] = new RegExp(`"walrus-wal ${verb} (.+?)( --dry-run)?"`).exec(output) ?? []
  return resolve(execFileSync('sh', ['-c', `printf '%s' ${word}`], { encoding: 'utf8' }))
}

describe.skipIf(process.platform === 'win32').each(['Application Support', "ada's $HOME", 'a\\b'])(
  'for %s',
  directory => {
    async function createLog(): Promise<string> {
      await using wal = await openWal(directory, { encoding: text() })
      for (const data of ['first', 'second', 'third']) await wal.append(data)
      await wal.rotate() // Damage in the active segment would already fail the open.
      return wal.segments()[0]!.path
    }

    async function createCorruptLog(): Promise<void> {
      const path = await createLog()
      const bytes = readFileSync(path)
      writeFileSync(path, bytes.fill(0, bytes.indexOf('second'), bytes.indexOf('second') + 1))
    }

    it('verify quotes the path of the repair', async () => {
      await createCorruptLog()
      expect(pathIn((await walrus(['verify', directory])).out, 'repair')).toBe(resolve(directory))
    })

    it('backup quotes the path of the log to verify', async () => {
      await createCorruptLog()
      expect(pathIn((await walrus(['backup', directory, 'copy'])).err, 'verify')).toBe(resolve(directory))
    })

    it('consumers show quotes the path of the list', async () => {
      await createLog()
      expect(pathIn((await walrus(['consumers', 'show', directory, 'nobody'])).err, 'consumers list')).toBe(
        resolve(directory),
      )
    })
  },
)
