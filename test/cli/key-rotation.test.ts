import { mkdirSync, writeFileSync } from 'node:fs'
import { beforeEach, expect, it } from 'vitest'
import { directoryStore, restoreWal } from '../../src/extensions/ship/index.js'
import { useWorkingDirectory, walrus } from '../helpers/cli/in-process.js'

const KEYS: Record<string, Buffer> = { default: Buffer.alloc(32, 1), second: Buffer.alloc(32, 2) }
const BOTH = '--key-file old --key-file new'
const statusOf = async (command: string) => (await walrus(command)).status

useWorkingDirectory()
beforeEach(async () => {
  writeFileSync('old', KEYS['default']!)
  writeFileSync('new', KEYS['second']!)
  mkdirSync('archive')
  await walrus('append log', 'before-rotation\n')
  expect(await statusOf('ship log archive --once --key-file old')).toBe(0)
  await walrus('append log', 'after-rotation\n')
})

it.each([BOTH, '--key-file new --key-file old'])('reads a state that spans two keys with %s', async keys => {
  expect(await statusOf(`ship log archive --once ${BOTH} --key-id second`)).toBe(0)

  expect(await statusOf(`verify-archive archive --full ${keys}`)).toBe(0)
  expect(await statusOf(`verify-erased before-rotation archive ${keys}`)).toBe(3)
  expect(await statusOf(`prune archive --max-age 1ms ${keys}`)).toBe(0)
  expect(await statusOf(`restore archive restored --promote ${keys}`)).toBe(0)
  expect((await walrus('cat restored --format raw')).out).toBe('before-rotation\nafter-rotation\n')
})

it('encrypts with the last key, under its id', async () => {
  await walrus(`ship log archive --once ${BOTH} --key-id second`)
  const { lastIndex } = await restoreWal(directoryStore('archive'), 'restored', { encryptionKey: id => KEYS[id]! })
  expect(lastIndex).toBe(2)
})

it('says to pass each key if one is missing', async () => {
  await walrus(`ship log archive --once ${BOTH} --key-id second`)
  const result = await walrus('restore archive restored --key-file new')
  expect(result).toMatchObject({ status: 1, err: expect.stringContaining('once for each key') })
})

it.each(['', ' --key-id default'])("does not give a new key the old key's id with '%s'", async flag => {
  expect(await statusOf(`ship log archive --once ${BOTH}${flag}`)).toBe(1)
  expect(await statusOf('verify-archive archive --full --key-file old')).toBe(0)
})

it('does not go on with the old key under a new id if the files are swapped', async () => {
  const result = await walrus('ship log archive --once --key-file new --key-file old --key-id second')
  expect(result).toMatchObject({ status: 1, err: expect.stringContaining('with the newest last') })
  expect(await statusOf(`ship log archive --once ${BOTH} --key-id second`)).toBe(0)
})
