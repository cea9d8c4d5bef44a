import { readFileSync } from 'node:fs'
import { rm } from 'node:fs/promises'
import { join } from 'node:path'
import promClient from 'prom-client'
import { afterEach, beforeEach, describe, expect, it, vi } from 'vitest'
import { METRICS } from '../../../src/extensions/telemetry/metrics/list.js'
import { exportToPrometheus } from '../../../src/extensions/telemetry/prometheus.js'
import { openBytes, openLog } from '../../helpers/open-log.js'
import { fromRoot } from '../../helpers/project.js'
import { tempDirectory } from '../../helpers/temp-directory.js'

let directory: string
beforeEach(() => {
  directory = tempDirectory('metrics')
})
afterEach(() => rm(directory, { recursive: true }))

/** The series of a scrape, by name and labels. */
async function scrape(register: promClient.Registry): Promise<Map<string, number>> {
  const lines = (await register.metrics()).split('\n').filter(line => line !== '' && !line.startsWith('#'))
  return new Map(lines.map(line => [line.slice(0, line.lastIndexOf(' ')), Number(line.slice(line.lastIndexOf(' ')))]))
}

/** The text format escapes backslashes, which separate the parts of a Windows path. */
const labelOf = (log: { directory: string }) => `log="${log.directory.replaceAll('\\', '\\\\')}"`

/** The metric names in a file, without the _bucket suffix. */
function namesIn(file: string): string[] {
  const found = readFileSync(fromRoot(file), 'utf8').match(/walrus_[a-z_]+/g) ?? []
  return [...new Set(found.map(name => name.replace(/_bucket$/, '')))]
}

const known = METRICS.map(({ name }) => name as string)

describe('walrus-wal/prometheus', () => {
  it('labels series by directory and removes them when stopped', async () => {
    const register = new promClient.Registry()
    const a = await openLog(join(directory, 'a'), { sync: 'never' })
    const b = await openLog(join(directory, 'b'))
    const stop = exportToPrometheus(a, register, promClient)
    exportToPrometheus(b, register, promClient)
    await a.appendBatch(['one', 'two', 'three'])
    await a.sync()
    const mailer = a.consumer('mailer')
    await mailer.checkpoint(1)
    await a.rotate()
    await new Promise(setImmediate)
    const series = await scrape(register)
    const log = labelOf(a)
    expect(series.get(`walrus_committed_entries_total{${log}}`)).toBe(3)
    expect(series.get(`walrus_commit_entries_bucket{le="5",${log}}`)).toBe(1)
    expect(series.get(`walrus_commit_entries_bucket{le="2",${log}}`)).toBe(0)
    expect(series.get(`walrus_commit_duration_seconds_count{${log}}`)).toBe(1)
    expect(series.get(`walrus_sync_duration_seconds_count{${log}}`)).toBe(a.stats().syncs)
    expect(a.stats().syncs).toBeGreaterThan(0)
    expect(series.get(`walrus_rotations_total{${log}}`)).toBe(1)
    expect(series.get(`walrus_last_index{${log}}`)).toBe(3)
    expect(series.get(`walrus_status{${log},status="open"}`)).toBe(1)
    expect(series.get(`walrus_consumer_lag_entries{${log},consumer="mailer"}`)).toBe(2)
    expect(series.get(`walrus_committed_entries_total{${labelOf(b)}}`)).toBe(0)
    await mailer.close()
    await a.deleteConsumer('mailer')
    expect([...(await scrape(register)).keys()].filter(name => name.includes('mailer'))).toEqual([])
    await a.close()
    expect((await scrape(register)).get(`walrus_status{${log},status="closed"}`)).toBe(1)
    stop()
    expect([...(await scrape(register)).keys()].filter(name => name.includes(log))).toEqual([])
    await b.close()
  })

  it('counts the skips and dead letters of a consumer from 0, across its runs', async () => {
    const register = new promClient.Registry()
    const wal = await openLog(directory)
    exportToPrometheus(wal, register, promClient)
    const consumer = wal.consumer('uplink')
    const series = `walrus_consumer_given_up_entries_total{${labelOf(wal)},consumer="uplink"}`
    const counts = [(await scrape(register)).get(series)]

    for (const policy of [{ onError: 'skip' as const }, { deadLetter: async () => {} }]) {
      await wal.appendBatch(['bad', 'good', 'bad'])
      const running = consumer.run(entries => {
        if (entries.some(({ data }) => data === 'bad')) throw new Error('rejected')
      }, policy)
      await consumer.waitForProcessed(wal.lastIndex)
      await Promise.all([consumer.stop(), running])
      counts.push((await scrape(register)).get(series))
    }
    expect(counts).toEqual([0, 2, 4])
    await wal.close()
  })

  it('shares a registry with another copy of the package', async () => {
    const register = new promClient.Registry()
    vi.resetModules()
    const other = await import('../../../src/extensions/telemetry/prometheus.js')
    expect(other.exportToPrometheus).not.toBe(exportToPrometheus)
    const logs = [await openLog(join(directory, 'a')), await openLog(join(directory, 'b'))] as const
    exportToPrometheus(logs[0], register, promClient)
    other.exportToPrometheus(logs[1], register, promClient)
    await Promise.all(logs.map(log => log.append('one')))
    await new Promise(setImmediate)
    const metrics = await scrape(register)
    for (const log of logs) {
      expect(metrics.get(`walrus_last_index{${labelOf(log)}}`)).toBe(1)
      expect(metrics.get(`walrus_committed_entries_total{${labelOf(log)}}`)).toBe(1)
      await log.close()
    }
  })

  it('shares no registry with another version, which would report wrong gauges for its logs', async () => {
    const register = new promClient.Registry()
    await using wal = await openLog(join(directory, 'a'))
    exportToPrometheus(wal, register, promClient)()
    // Another version finds the exporter only if the number of its internals is the same.
    const keysOf = (target: object) => Object.getOwnPropertySymbols(target).map(({ description }) => description!)
    const internals = keysOf(wal).find(key => key.startsWith('walrus-wal.internals'))!
    expect(keysOf(register)).toEqual([internals.replace('internals', 'exporter')])
  })

  it.each([{ wasCleared: false }, { wasCleared: true }])(
    'refuses a registry that has the metrics of another version (used and cleared before: $wasCleared)',
    async ({ wasCleared }) => {
      const register = new promClient.Registry()
      await using wal = await openLog(join(directory, 'a'))
      if (wasCleared) exportToPrometheus(wal, register, promClient)()
      register.clear()
      for (const { name, help } of METRICS) new promClient.Gauge({ name, help, registers: [register] })
      const before = await register.metrics()

      const refusal = { code: 'WAL_INVALID_OPTION', message: expect.stringContaining('another version of walrus-wal') }
      expect(() => exportToPrometheus(wal, register, promClient)).toThrow(expect.objectContaining(refusal))
      expect(wal.listenerCount('commit')).toBe(0)
      expect(await register.metrics()).toBe(before)
    },
  )

  it('registers its metrics again after registry.clear()', async () => {
    const register = new promClient.Registry()
    const wal = await openLog(join(directory, 'a'))
    exportToPrometheus(wal, register, promClient)()
    register.clear()
    exportToPrometheus(wal, register, promClient)
    expect((await scrape(register)).get(`walrus_last_index{${labelOf(wal)}}`)).toBe(0)
    await wal.close()
  })

  it('registers every metric with its type and help', async () => {
    const register = new promClient.Registry()
    const wal = await openBytes(directory)
    exportToPrometheus(wal, register, promClient)
    const metrics = await register.getMetricsAsJSON()
    expect(metrics.map(({ name, type, help }) => ({ name, kind: String(type), help }))).toEqual(
      METRICS.map(({ name, kind, help }) => ({ name, kind, help })),
    )
    await wal.close()
  })
})

describe('monitoring files', () => {
  it('docs/operations/metrics.md lists every metric with its kind and help', async () => {
    const page = readFileSync(fromRoot('docs/operations/metrics.md'), 'utf8')
    const rows = METRICS.map(({ name, kind, help, labels = [] }) => {
      const extraLabels = labels.map(label => `, \`${label}\``).join('')
      return `| \`${name}\` | ${kind} | \`log\`${extraLabels} | ${help} |`
    })
    const header = page.slice(0, page.lastIndexOf('---|\n'))
    await expect(`${header}---|\n${rows.join('\n')}\n`).toMatchFileSnapshot(fromRoot('docs/operations/metrics.md'))
  })

  it('the dashboard uses only existing metrics', () => {
    const dashboard = JSON.parse(readFileSync(fromRoot('docs/operations/grafana-dashboard.json'), 'utf8'))
    expect(dashboard.panels.length).toBeGreaterThan(10)
    expect(new Set(dashboard.panels.map(({ id }: { id: number }) => id)).size).toBe(dashboard.panels.length)
    for (const { targets } of dashboard.panels)
      for (const { expr } of targets) expect(expr).toMatch(/walrus_[a-z_]+\{log=~"\$log"/)
    expect(namesIn('docs/operations/grafana-dashboard.json').filter(name => !known.includes(name))).toEqual([])
  })

  it('the alert rules use only existing metrics and runbook sections', () => {
    const rules = readFileSync(fromRoot('docs/operations/alerts.yml'), 'utf8')
    const alerts = rules.match(/- alert: /g) ?? []
    expect(rules.match(/expr: '.*walrus_.*'/g)).toHaveLength(alerts.length)
    expect(namesIn('docs/operations/alerts.yml').filter(name => !known.includes(name))).toEqual([])
    const headings = readFileSync(fromRoot('docs/operations/runbook.md'), 'utf8').match(/(?<=^## ).*$/gm) ?? []
    const anchors = headings.map(heading =>
      heading
        .toLowerCase()
        .replace(/[^\w\s-]/g, '')
        .replace(/\s/g, '-'),
    )
    const links = [...rules.matchAll(/runbook\.md#([\w-]+)/g)].map(([, anchor]) => anchor!)
    expect(links.length).toBeGreaterThan(4)
    expect(links.filter(anchor => !anchors.includes(anchor))).toEqual([])
  })
})
