// Damages a copy of an application's log, and follows the runbook: verify, the way through the archive, and a repair.
import assert from 'node:assert/strict'
import { run as ship } from '../../../src/cli/commands/ship.js'
import type { Context } from '../../../src/cli/support/run.js'
import { repairWal, verifyWal } from '../../../src/extensions/admin/index.js'
import { directoryStore, restoreWal } from '../../../src/extensions/ship/index.js'
import { Random } from '../../../src/extensions/testing/simulation/random.js'
import type { RepairReport } from '../../../src/index.js'
import { Application, copy, remove } from './application.js'
import { type Damage, fingerprint, inflictDamage, isUnshipped, touchedEntries } from './damage.js'
import { checkDamaged, checkRepaired, checkRestored, checkShippedPart } from './oracle.js'

const TRIALS = 8

/** Runs the application of a seed in `folder`, and then its trials. Returns the alarms, and passes each outcome to `note`. */
export async function runSeed(folder: string, seed: number, note: (outcome: string) => void): Promise<string[]> {
  const alarms: string[] = []
  const app = new Application(folder, seed)
  await app.run()

  for (let trial = 0; trial < TRIALS; trial++) {
    const directory = app.path('trial')
    copy(app.path('base'), directory)
    const damage = inflictDamage(app, directory, new Random(seed * TRIALS + trial))
    try {
      await followRunbook(app, directory, damage, note)
    } catch (error) {
      const { kind, name, offset } = damage
      const where = `${kind} in ${name} at ${offset}, ${JSON.stringify(app.setup)}`
      alarms.push(`Seed ${seed}, trial ${trial} (${where}): ${(error as Error).stack}`)
    } finally {
      damage.heal()
    }
  }
  remove(folder)
  return alarms
}

async function followRunbook(app: Application, directory: string, damage: Damage, note: (outcome: string) => void) {
  const original = fingerprint(directory)
  const passes = (await verifyWal(directory)).findings.every(({ kind }) => kind === 'torn')
  note(passes ? 'verify passes' : 'verify fails')

  if (app.setup.archive) note(await restoreFromArchive(app, directory, damage))
  const salvaged = passes ? undefined : await repair(app, directory, damage, 'salvage')
  if (salvaged !== undefined) {
    note(salvaged.lostRanges.length > 0 ? 'a salvage loses entries' : 'a salvage loses nothing')
    await repair(app, directory, damage, 'truncate-at-damage')
  }
  assert.equal(fingerprint(directory), original, 'a tool has changed the damaged log')

  const error = await checkDamaged(app, directory)
  if (error === undefined) return
  assert.ok(salvaged, `verify passes, but the application fails: ${error.message}`)
  const again = await repairWal(directory, { strategy: 'salvage', output: app.path('unused') })
  assert.ok(again.keptEntries >= salvaged.keptEntries, 'a restart has made the damage worse')
}

async function restoreFromArchive(app: Application, directory: string, damage: Damage): Promise<string> {
  const [archive, restored] = [app.path('trial-archive'), app.path('restored')]
  copy(app.path('archive'), archive)
  remove(restored)
  const error = await shipOnce(directory, archive)
  await restoreWal(directoryStore(archive), restored, { promote: true })
  if (error === undefined) {
    await checkRestored(app, restored, archive)
    return 'the archive has everything'
  }

  // Only the manifest can prove that the log owns the archive.
  if (damage.target !== 'manifest') {
    assert.ok(isUnshipped(app, damage), `the archive has what is damaged, but: ${error.message}`)
    assert.match(error.message, /A restore would lose every entry after/)
  }
  await checkShippedPart(app, restored)
  return 'the archive lacks entries'
}

/** Resolves to the command's error, and discards what it prints. */
async function shipOnce(directory: string, archive: string): Promise<Error | undefined> {
  const { write } = process.stderr
  process.stderr.write = () => true
  try {
    await ship([directory, archive], { once: true, hold: false }, { signal: new AbortController().signal } as Context)
    return undefined
  } catch (error) {
    return error as Error
  } finally {
    process.stderr.write = write
  }
}

async function repair(app: Application, directory: string, damage: Damage, strategy: RepairReport['strategy']) {
  const output = app.path('repaired')
  remove(output)
  const plan = await repairWal(directory, { strategy, output })
  const report = await repairWal(directory, { strategy, output, dryRun: false })
  assert.equal(JSON.stringify({ ...plan, dryRun: false }), JSON.stringify(report), 'the dry run differs')
  if (app.setup.archive && damage.target !== 'checkpoint') assert.match(report.warnings[0]!, /has an archive/)
  await checkRepaired(app, report, touchedEntries(app, damage))
  return report
}
