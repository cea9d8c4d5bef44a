import { cpSync, readdirSync, readFileSync } from 'node:fs'
import { join, relative } from 'node:path'
import { brotliDecompressSync, constants, gunzipSync } from 'node:zlib'
import { expect, it, onTestFinished, vi } from 'vitest'
import { isDeletion, json, openWal } from '../../../src/index.js'
import { fromRoot } from '../../helpers/project.js'
import { IS_SOAK } from '../../helpers/tier.js'
import { programDirectory, startProgram } from '../../pino/app.js'

const ADDRESS = 'ada.example@example.org'
const BYSTANDER = 'bob.example@example.org'
const PLACES = ['changelog', 'dead', 'input', 'model', 'output', 'snapshots']

const start = (root: string, ...args: string[]) =>
  startProgram(root, fromRoot('test/system/erasure/service.mjs'), ...args)

async function run(root: string, command: string): Promise<void> {
  const program = start(root, command)
  expect(await program.ended, program.stderr).toBe('SIGTERM')
}

function verifyErased(root: string): Promise<unknown> {
  return startProgram(root, fromRoot('dist/cli/walrus.cjs'), 'verify-erased', ADDRESS, '.').ended
}

/** The places that have the text. It shares no code with the package. */
function placesWith(root: string, text: string): string[] {
  const places = new Set<string>()
  for (const file of readdirSync(root, { recursive: true, withFileTypes: true }).filter(each => each.isFile())) {
    const path = join(file.parentPath, file.name)
    let bytes = readFileSync(path)
    const isBrotliObject =
      bytes.toString('latin1', 0, 8) === 'WALRUSAR' && bytes[12] === 2 && bytes.readDoubleLE(208) > 0
    if (isBrotliObject) bytes = brotliDecompressSync(bytes.subarray(320 + bytes.readDoubleLE(216)))
    else if (bytes[0] === 0x1f && bytes[1] === 0x8b) bytes = gunzipSync(bytes, { finishFlush: constants.Z_SYNC_FLUSH })

    const [top, next] = relative(root, path).split('/')
    if (bytes.includes(text)) places.add(next === 'states' ? next : top!.replace(/\.db.*/, ''))
  }
  return [...places].sort()
}

it('erases a person from every copy with one deleteKey() and the scheduled jobs', { timeout: 120_000 }, async () => {
  vi.stubEnv('ARCHIVE', '1')
  onTestFinished(() => void vi.unstubAllEnvs())
  const root = programDirectory()
  await run(root, 'populate')
  expect(placesWith(root, ADDRESS)).toEqual(['archive', ...PLACES, 'states'])
  expect(await verifyErased(root)).toBe(3)

  // The archive forgets only while the shipper runs.
  const service = start(root, 'erase')
  await vi.waitFor(() => expect(placesWith(root, ADDRESS)).toEqual([]), { timeout: 90_000, interval: 200 })
  await service.kill()
  expect(await verifyErased(root)).toBe(0)
  expect(placesWith(root, BYSTANDER)).toEqual(['archive', ...PLACES])
  expect(service.stderr).not.toContain('deletion')
})

it('completes an erasure after a kill, without a second request', { timeout: 900_000 }, async () => {
  const template = programDirectory()
  await run(template, 'populate')

  let recoveries = 0
  for (let killAt = 1; ; killAt += IS_SOAK ? 1 : 20) {
    const root = programDirectory()
    cpSync(template, root, { recursive: true })
    const service = start(root, 'erase', String(killAt))
    const ended = await service.ended
    if (ended === 'SIGTERM') break
    expect(ended, service.stderr).toBe('SIGKILL')

    // A job that runs at startup, before the consumers, must not report an erasure that it has not done.
    const wal = await openWal(join(root, 'input'), { encoding: json() })
    const deletion = (await wal.replay().toArray()).find(isDeletion)
    const { compactedIndex } = await wal.compact()
    await wal.close()
    if (deletion === undefined) continue
    if (compactedIndex >= deletion.index) expect(placesWith(join(root, 'input'), ADDRESS), `kill ${killAt}`).toEqual([])

    await run(root, 'jobs')
    expect([placesWith(root, ADDRESS), placesWith(root, BYSTANDER)], `kill ${killAt}`).toEqual([[], PLACES])
    recoveries++
  }
  expect(recoveries).toBeGreaterThan(1)
})
