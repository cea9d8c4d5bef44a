import { execFileSync, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, readFileSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { parseArgs } from 'node:util'
import { clear, copyDevice, KINDS, mountCopy, undoAll } from './kinds.mjs'
import { lastIndexIn, STEPS, writer } from './steps.mjs'

/*
 * Takes a log through its life on file systems of all kinds and prints what came of it; root, Linux and the tools are needed.
 *
 *   node test/mounts/main.mjs [--write] [part of a name]...        --write: the table goes into docs/operations/file-systems.md
 */
const { values, positionals } = parseArgs({ options: { write: { type: 'boolean' } }, allowPositionals: true })
const page = fileURLToPath(new URL('../../docs/operations/file-systems.md', import.meta.url))
const steps = fileURLToPath(new URL('steps.mjs', import.meta.url))
const [BEGIN, END] = ['<!-- made by npm run mounts -->', '<!-- end -->']
const COLUMNS = [...Object.keys(STEPS), 'other view', 'full', 'power cut']

const kinds = KINDS.filter(({ name }) => positionals.length === 0 || positionals.some(part => name.includes(part)))
const rows = []
const faults = []
for (const kind of kinds) {
  const root = mkdtempSync(join(tmpdir(), 'walrus-mounts-'))
  const cells = await cellsOf(kind, root)
  clear(root)
  rows.push([kind.name, versionOf(kind), ...cells])
  console.log([kind.name, ...cells].join(' | '))
}
const table = markdown(['file system', 'version', ...COLUMNS], rows)
if (values.write) {
  const text = readFileSync(page, 'utf8')
  const [head, rest] = text.split(BEGIN)
  writeFileSync(page, `${head}${BEGIN}\n${table}${END}${rest.split(END)[1]}`)
}
for (const fault of faults) console.log(fault)
console.log(`file systems: ${rows.length}, steps that failed: ${faults.length}`)
process.exitCode = faults.length === 0 ? 0 : 1

async function cellsOf(kind, root) {
  let place
  try {
    place = await kind.make(root)
  } catch (error) {
    const reason = `${error.stderr || error.message}`.trim().split('\n')[0]
    console.log(`${kind.name} cannot be made here: ${reason}`)
    return COLUMNS.map(() => 'not run')
  }
  const cells = Object.keys(STEPS).map(step => cell(kind, step, take(step, join(place.path, step))))
  cells.push(cell(kind, 'other view', await throughOtherView(place)))
  const cut = await cutPower(place, `${root}/copy`)
  // The last one, because whatever comes of it the disk is not to be full for the others.
  cells.push(cell(kind, 'full', take('full', join(place.path, 'full'))))
  undoAll(place)
  return [...cells, cell(kind, 'power cut', await afterPowerCut(kind, `${root}/copy`, cut))]
}

function cell(kind, step, { fault, word }) {
  if (fault !== undefined) faults.push(`${kind.name}, ${step}: ${fault}`)
  return fault === undefined ? (word ?? 'yes') : 'no'
}

/** A step in a process of its own, so that one that hangs ends too. */
function take(step, directory) {
  const { status, stdout } = spawnSync(process.execPath, [steps, step, directory], {
    encoding: 'utf8',
    // What a step leaves behind must not keep this one waiting.
    stdio: ['ignore', 'pipe', 'ignore'],
    timeout: 120_000,
    killSignal: 'SIGKILL',
  })
  const said = stdout.trim()
  return status === 0 && said !== '' ? { word: said.split('\n').at(-1) } : { fault: said || 'it hung' }
}

/** A writer beside another, which sees the same files through what lies below. */
async function throughOtherView({ path, otherView }) {
  if (otherView === undefined) return { word: '-' }
  const { child, until } = writer(join(path, 'shared'))
  try {
    await until(20)
    const { word, fault } = take('refused', join(otherView, 'shared'))
    if (fault !== undefined || word === 'WAL_LOCKED') return { fault }
    return { word: word === 'let in' ? 'not told apart' : word }
  } catch (error) {
    return { fault: error.message }
  } finally {
    await killed(child)
  }
}

/** How much a writer had acknowledged, and what was on the device then. */
async function cutPower(place, root) {
  if (place.image === undefined) return { word: 'nothing stays' }
  const { child, until } = writer(join(place.path, 'cut'))
  try {
    const acknowledged = await until(300)
    child.kill('SIGSTOP')
    return { acknowledged, image: copyDevice(place, root) }
  } catch (error) {
    return { fault: error.message }
  } finally {
    await killed(child)
  }
}

async function afterPowerCut(kind, root, { acknowledged, image, ...said }) {
  if (image === undefined) return said
  let copy
  try {
    copy = await mountCopy(kind, root, image)
    const found = await lastIndexIn(join(copy.path, 'cut'))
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
  const release = execFileSync('uname', ['-r'], { encoding: 'utf8' }).split('-')[0].trim()
  if (debian === undefined) return `Linux ${release}`
  // biome-ignore lint/suspicious/noTemplateCurlyInString: the placeholder is dpkg's own.
  const { stdout } = spawnSync('dpkg-query', ['-W', '-f', '${Version}', debian], { encoding: 'utf8' })
  return stdout.trim() || 'not installed'
}

function markdown(head, lines) {
  return [head, head.map(() => '---'), ...lines].map(cells => `| ${cells.join(' | ')} |\n`).join('')
}
