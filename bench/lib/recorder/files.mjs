// The store of twin.mjs in bare Node.js: a durable file for each day, and a view that is saved at an interval.
import * as fs from 'node:fs'
import { join } from 'node:path'
import { promisify } from 'node:util'

const { O_CREAT, O_DSYNC, O_TRUNC, O_WRONLY } = fs.constants
const [open, write, fsync, rename, unlink] = [fs.open, fs.write, fs.fsync, fs.rename, fs.unlink].map(promisify)
const create = path => open(path, O_CREAT | O_TRUNC | O_WRONLY | O_DSYNC)

export function openStore(directory, { maxBytes, saveIntervalMs }) {
  const directoryFd = fs.openSync(directory)
  const viewPath = join(directory, 'view')
  const view = fs.existsSync(viewPath)
    ? JSON.parse(fs.readFileSync(viewPath))
    : { lines: 0, crc: 0, days: {}, newest: [], files: [], bytes: 0 }
  let savedAt = performance.now()
  let active

  async function append({ day, texts, lines }) {
    const isNewDay = day !== active?.day
    if (isNewDay) {
      if (active !== undefined) fs.closeSync(active.fd)
      const name = String(lines)
      active = { day, fd: await create(join(directory, name)) }
      view.files.push({ name, bytes: 0 })
    }
    const { bytesWritten } = await write(active.fd, `${texts.join('\n')}\n`)
    if (isNewDay) await fsync(directoryFd)
    view.files.at(-1).bytes += bytesWritten
    view.bytes += bytesWritten
  }

  function updateView({ day, texts, values, lines, crc }) {
    view.days[day] ??= { count: 0, sum: 0 }
    const totals = view.days[day]
    totals.count += values.length
    for (const value of values) totals.sum += value
    Object.assign(view, { lines, crc, newest: [...view.newest, ...texts.slice(-3)].slice(-3) })
  }

  async function saveAndTrim() {
    const expired = []
    while (view.bytes > maxBytes && view.files.length > 1) {
      view.bytes -= view.files[0].bytes
      expired.push(view.files.shift())
    }
    const fd = await create(`${viewPath}.tmp`)
    await write(fd, JSON.stringify(view))
    fs.closeSync(fd)
    await rename(`${viewPath}.tmp`, viewPath)
    await fsync(directoryFd)
    for (const { name } of expired) await unlink(join(directory, name))
    savedAt = performance.now()
  }

  return {
    progress: { lines: view.lines, crc: view.crc },
    async add(runs) {
      for (const run of runs) {
        await append(run)
        updateView(run)
        if (performance.now() - savedAt > saveIntervalMs) await saveAndTrim()
      }
    },
    async finish() {
      await saveAndTrim()
      return { days: Object.entries(view.days).map(([day, totals]) => ({ day, ...totals })), newest: view.newest }
    },
  }
}
