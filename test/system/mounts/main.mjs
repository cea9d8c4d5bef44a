import { execFileSync, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, readFileSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { parseArgs } from 'node:util'
import { clear, copyDevice, FILE_SYSTEMS, mountCopy, undoAll } from './file-systems.mjs'
import { lastIndexIn, STEPS, writer } from './steps.mjs'

/**
 * Runs the log on real file systems and prints a compatibility table. Requires Linux and root.
 *
 * Usage: node test/system/mounts/main.mjs [--write] [name...]
 * --write updates the table in docs/operations/file-systems.md.
 */
const { values, positionals } = parseArgs({ options: { write: { type: 'boolean' } }, allowPositionals: true })
const page = fileURLToPath(new URL('../../../docs/operations/file-systems.md', import.meta.url))
const steps = fileURLToPath(new URL('steps.mjs', import.meta.url))
const [BEGIN, END] = ['<!-- made by npm run soak -- mounts -->', '<!-- end -->']
const COLUMNS = [...Object.keys(STEPS), 'other mount', 'full', 'power loss']

const kinds = FILE_SYSTEMS.filter(({ name }) => positionals.length === 0 || positionals.includes(name))
const rows = []
const faults = []
for (const kind of kinds) {
  const root = mkdtempSync(join(tmpdir(), 'walrus-mounts-'))
  const cells = await testFileSystem(kind, root)
  clear(root)
  rows.push([kind.name, versionOf(kind), ...cells])
  console.log([kind.name, ...cells].join(' | '))
}
const alike = Map.groupBy(rows, ([, version, ...cells]) => `${version} | ${summarize(cells)}`)
const table = markdown(
  ['File system', 'Version', 'Result'],
  [...alike].map(([outcome, members]) => [members.map(([name]) => name).join('; '), outcome]),
)
if (values.write) {
  const text = readFileSync(page, 'utf8')
  const [head, rest] = text.split(BEGIN)
  writeFileSync(page, `${head}${BEGIN}\n${table}${END}${rest.split(END)[1]}`)
}
for (const fault of faults) console.log(fault)
console.log(`file systems: ${rows.length}, steps that failed: ${faults.length}`)
process.exitCode = faults.length === 0 ? 0 : 1

async function testFileSystem(kind, root) {
  let mount
  try {
    mount = await kind.make(root)
  } catch (error) {
    const reason = `${error.stderr || error.message}`.trim().split('\n')[0]
    faults.push(`${kind.name}: cannot mount: ${reason}`)
    return COLUMNS.map(() => 'not run')
  }
  const cells = Object.keys(STEPS).map(step => cell(kind, step, runStep(step, join(mount.path, step))))
  cells.push(cell(kind, 'other mount', await throughOtherView(mount)))
  const powerLoss = await simulatePowerLoss(mount, `${root}/copy`)
  // Runs last because a failure may leave the disk full.
  cells.push(cell(kind, 'full', runStep('full', join(mount.path, 'full'))))
  undoAll(mount)
  return [...cells, cell(kind, 'power loss', await afterPowerLoss(kind, `${root}/copy`, powerLoss))]
}

function cell(kind, step, { fault, word }) {
  if (fault !== undefined) faults.push(`${kind.name}, ${step}: ${fault}`)
  return fault === undefined ? (word ?? 'yes') : 'no'
}

/** Runs a step in a child process so that it can be timed out. */
function runStep(step, directory) {
  const { status, stdout } = spawnSync(process.execPath, [steps, step, directory], {
    encoding: 'utf8',
    // An inherited stderr would let orphaned grandchildren block this call.
    stdio: ['ignore', 'pipe', 'ignore'],
    timeout: 120_000,
    killSignal: 'SIGKILL',
  })
  const output = stdout.trim()
  return status === 0 && output !== '' ? { word: output.split('\n').at(-1) } : { fault: output || 'timed out' }
}

/** Checks that a second writer is excluded when it uses the underlying directory. */
async function throughOtherView({ path, otherView }) {
  if (otherView === undefined) return { word: '-' }
  const { child, until } = writer(join(path, 'shared'))
  try {
    await until(20)
    const { word, fault } = runStep('tryOpen', join(otherView, 'shared'))
    if (fault !== undefined || word === 'WAL_LOCKED') return { fault }
    return { word: word === 'opened' ? 'not detected' : word }
  } catch (error) {
    return { fault: error.message }
  } finally {
    await killed(child)
  }
}

/** Stops a writer and returns its acknowledged index with a copy of the device. */
async function simulatePowerLoss(mount, root) {
  if (mount.image === undefined) return { word: 'volatile' }
  const { child, until } = writer(join(mount.path, 'power-loss'))
  try {
    const acknowledged = await until(300)
    child.kill('SIGSTOP')
    return { acknowledged, image: copyDevice(mount, root) }
  } catch (error) {
    return { fault: error.message }
  } finally {
    await killed(child)
  }
}

async function afterPowerLoss(kind, root, { acknowledged, image, ...output }) {
  if (image === undefined) return output
  let copy
  try {
    copy = await mountCopy(kind, root, image)
    const found = await lastIndexIn(join(copy.path, 'power-loss'))
    return found < acknowledged ? { fault: `${acknowledged} acknowledged, ${found} found` } : {}
  } catch (error) {
    return { fault: `${error.stderr || error.message}`.trim().split('\n')[0] }
  } finally {
    if (copy !== undefined) undoAll(copy)
  }
}

async function killed(child) {
  child.kill('SIGKILL')
  if (child.exitCode === null && child.signalCode === null) await once(child, 'exit')
}

function versionOf({ debian }) {
  const release = execFileSync('uname', ['-r'], { encoding: 'utf8', timeout: 60_000 }).split('-')[0].trim()
  if (debian === undefined) return `Linux ${release}`
  // biome-ignore lint/suspicious/noTemplateCurlyInString: the placeholder is dpkg's own.
  const { stdout } = spawnSync('dpkg-query', ['-W', '-f', '${Version}', debian], { encoding: 'utf8', timeout: 60_000 })
  return stdout.trim() || 'not installed'
}

/** Names only the scenarios that differ from a local disk. `-` marks one that does not apply. */
function summarize(cells) {
  const exceptions = cells.flatMap((cell, i) => (cell === 'yes' || cell === '-' ? [] : [`${COLUMNS[i]}: ${cell}`]))
  return exceptions.join(', ') || 'passes'
}

function markdown(head, lines) {
  return [head, head.map(() => '---'), ...lines].map(cells => `| ${cells.join(' | ')} |\n`).join('')
}
