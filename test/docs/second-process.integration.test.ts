// Runs the recipe for a projection in a second process. Its first two warnings have controls that lose entries.
import { expect, it } from 'vitest'
import { startProgram } from '../helpers/program.js'
import { replaceOnce } from '../helpers/replace.js'
import { recipeCode, writeProgram } from '../helpers/samples/programs.js'

const recipe = recipeCode('projection-in-a-second-process')

/** Fewer than 250 of these sales fill the log. */
const SETUP = `
  import { once } from 'node:events'
  import fs from 'node:fs'
  import { setTimeout as sleep } from 'node:timers/promises'
  import { snapshotStore } from 'walrus-wal'
  const VIEW_DIRECTORY = SNAPSHOT_DIRECTORY + '/takings'
  const retention = { maxBytes: 256 * 1024, holdForConsumers: ['takings'] }
  const options = { encoding: json(), retention, highWaterMark: 16384, segmentMaxBytes: 32768 }
  const sales = (count, cents) => Array(count).fill({ cents, note: 'x'.repeat(1000) })

  async function until(condition) {
    while (!condition()) await sleep(10)
  }

  async function startProjection() {
    const follower = await followWal(LOG_DIRECTORY, { encoding: json(), waitForLog: true })
    const { totalCents, projection } = createProjection(follower)
    return { totalCents, follower, subscription: projection.subscribe() }
  }`

async function run(code: string, workload: string) {
  const cwd = writeProgram(`${code}${SETUP}${workload}\nprocess.exit()`)
  const program = startProgram(cwd, '--no-warnings', 'main.mjs')
  expect(await program.ended, program.stderr).toBe(0)
  return program
}

it('stays exact if the writer is killed, and the projection between saving and publishing', async () => {
  const publish = 'await writeFile('
  const cwd = writeProgram(`${replaceOnce(recipe, publish, `reach(newestSnapshot()); ${publish}`)}${SETUP}
    const [role, killAt] = process.argv.slice(2)
    const newestSnapshot = () => Math.max(...fs.readdirSync(VIEW_DIRECTORY).map(name => parseInt(name) || 0))
    const reach = index => index >= Number(killAt) && process.kill(process.pid, 'SIGKILL')
    if (role === 'writer') {
      const wal = await openWal(LOG_DIRECTORY, options)
      wal.on('commit', ({ lastIndex }) => reach(lastIndex)).once('pause', () => console.log('full'))
      const hold = wal.consumer('takings')
      const following = followPosition(hold).subscribe()
      await pipeline(sales(1500, 3), wal.writable({ producer: { id: 'sales' } }))
      await hold.waitForCaughtUp()
      following.unsubscribe()
      await wal.close()
    } else {
      const { totalCents, follower } = await startProjection()
      await until(() => follower.committedIndex === 1500)
      console.log(String(await totalCents()))
    }`)

  async function restartAfterKills(role: string, indexes: number[]) {
    for (const index of indexes) {
      const program = startProgram(cwd, 'main.mjs', role, `${index}`)
      expect(await program.ended, program.stderr).toBe('SIGKILL')
    }
    return startProgram(cwd, 'main.mjs', role)
  }

  const alone = startProgram(cwd, 'main.mjs', 'writer')
  await expect.poll(() => alone.stdout).toBe('full\n')
  await alone.kill()

  const [writer, projection] = await Promise.all([
    restartAfterKills('writer', [300, 600, 900, 1200]),
    restartAfterKills('projection', [150, 450, 750, 1500]),
  ])
  expect(await writer.ended, writer.stderr).toBe(0)
  await expect.poll(() => projection.stdout).toBe('4500\n')
})

/** The log returns to entry 20 and fills up with other sales. The stopped projection's file still names entry 100. */
const RESTORE = `
  let wal = await openWal(LOG_DIRECTORY, options)
  await pipeline(sales(20, 1), wal.writable())
  await wal.backup('backup')
  await pipeline(sales(80, 1), wal.writable())
  const saved = await snapshotStore(VIEW_DIRECTORY).save(wal, 100, { cents: 100 })
  await publishPosition(saved.position)
  await wal.close()
  fs.rmSync(LOG_DIRECTORY, { recursive: true })
  fs.renameSync('backup', LOG_DIRECTORY)

  wal = await openWal(LOG_DIRECTORY, options)
  const writing = pipeline(sales(380, 10), wal.writable())
  await once(wal, 'pause')
  const hold = wal.consumer('takings')
  let polls = 0
  followPosition(hold).subscribe(() => polls++)
  await until(() => polls >= 3)`

it('refuses a position that a restore has removed, reports that once, and rebuilds the view', async () => {
  const { stdout, stderr } = await run(
    recipe,
    `${RESTORE}
    const { totalCents } = await startProjection()
    await writing
    await hold.waitForCaughtUp()
    console.log(String(await totalCents()))`,
  )
  expect(stdout).toBe('3820\n')
  expect(stderr.match(/cannot move the hold/g)).toHaveLength(1)
})

it('loses entries after that restore if it passes an index', async () => {
  const { stdout } = await run(
    replaceOnce(recipe, 'hold.seek({ position })', 'hold.checkpoint(100)'),
    `${RESTORE}
    await until(() => wal.firstIndex > 21)
    const follower = await followWal(LOG_DIRECTORY, { encoding: json() })
    await createProjection(follower).totalCents().catch(error => console.log(error.code))`,
  )
  expect(stdout).toBe('WAL_TRUNCATED\n')
})

it('releases no unsaved entry for a cut or zeroed file, and follows the next position', async () => {
  const { stdout } = await run(
    replaceOnce(recipe, 'POLL_INTERVAL_MS = 100', 'POLL_INTERVAL_MS = 1'),
    `
    const wal = await openWal(LOG_DIRECTORY, options)
    await pipeline(sales(130, 1), wal.writable())
    const hold = wal.consumer('takings')
    const polls = followPosition(hold)
    const { position } = await snapshotStore(VIEW_DIRECTORY).save(wal, 123, {})
    for (let length = 0; length <= position.length; length++) {
      const cut = position.slice(0, length)
      for (const content of [cut, cut.padEnd(position.length, '\\0')]) {
        await publishPosition(content)
        await firstValueFrom(polls)
        if (hold.checkpointIndex > 123) throw new Error(content)
      }
    }
    console.log(String(hold.checkpointIndex))`,
  )
  expect(stdout).toBe('123\n')
})

it.each([
  { writer: 'reads the position file', source: 'await readPosition()', outcome: 'kept' },
  { writer: 'loads the snapshots', source: '(await storeOn(fileSystem).load(wal))?.position', outcome: 'lost' },
])('has $outcome its entries at a power loss during a save, if the writer $writer', async ({ source, outcome }) => {
  const simulated = replaceOnce(recipe, 'directory: SNAPSHOT_DIRECTORY', "directory: '/snapshots'")
  const { stdout } = await run(
    replaceOnce(simulated, 'await readPosition()', source),
    `
    import { SimulatedFileSystem } from 'walrus-wal/testing'
    const fileSystem = new SimulatedFileSystem()
    const storeOn = fileSystem => snapshotStore('/snapshots/takings', { fileSystem })
    fs.mkdirSync(SNAPSHOT_DIRECTORY, { recursive: true }) // The position file stays on the real disk.
    const wal = await openWal('/log', { ...options, fileSystem })
    pipeline(sales(300, 1), wal.writable())
    await once(wal, 'pause')
    const follower = await followWal('/log', { encoding: json(), fileSystem })
    await follower.catchUp()
    await storeOn(fileSystem).save(follower, 0, { cents: 0 })
    const { projection } = createProjection(follower)

    // The first snapshot with entries gets its name, but the fsync of its directory never finishes.
    let isStuck = false
    fileSystem.slow = ({ kind, path }) => {
      if (!/sync/i.test(kind) || path !== '/snapshots/takings') return
      isStuck = true
      return new Promise(() => {})
    }
    projection.subscribe()
    await until(() => isStuck)
    const hold = wal.consumer('takings')
    let polls = 0
    followPosition(hold).subscribe(() => polls++)
    await until(() => polls > 0)
    await wal.truncateBefore(wal.committedIndex, { keepHeld: true }) // What retention would do, without its delay.

    const image = fileSystem.crashImage({ seed: 0 })
    const recovered = await openWal('/log', { ...options, fileSystem: image })
    console.log(await storeOn(image).load(recovered).then(() => 'kept', error => error.code))`,
  )
  expect(stdout).toBe(outcome === 'kept' ? 'kept\n' : 'WAL_TRUNCATED\n')
})

it('answers only at the end of a batch, and rejects a query once the follower has closed', async () => {
  // Each batch adds up to 0. The snapshot is from inside the first one, and more arrive during the queries.
  const { stdout } = await run(
    recipe,
    `
    const wal = await openWal(LOG_DIRECTORY, { encoding: json() })
    const batch = [{ cents: 1 }, { cents: 1 }, { cents: -2 }]
    const appendBatches = length => Promise.all(Array.from({ length }, () => wal.appendBatch(batch)))
    await appendBatches(5000)
    await snapshotStore(VIEW_DIRECTORY).save(wal, 1, { cents: 1 })

    const { totalCents, subscription, follower } = await startProjection()
    const answers = []
    for (let round = 0; round < 30; round++) {
      answers.push(totalCents())
      await appendBatches(100)
    }
    console.log([...new Set(await Promise.all(answers))].join())
    subscription.unsubscribe()
    await follower.close()
    await totalCents().catch(() => console.log('stopped'))`,
  )
  expect(stdout).toBe('0\nstopped\n')
})
