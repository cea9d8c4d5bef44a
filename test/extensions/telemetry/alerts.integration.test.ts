import { readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, beforeAll, expect, it } from 'vitest'
import { requireTools } from '../../helpers/machine.js'
import { fromRoot } from '../../helpers/project.js'
import { spawnSync } from '../../helpers/sync-process.js'
import { tempDirectory } from '../../helpers/temp-directory.js'

const RULES = fromRoot('docs/operations/alerts.yml')
const directory = tempDirectory('alerts')
beforeAll(() => requireTools('promtool'))
afterAll(() => rmSync(directory, { recursive: true }))

// One sample per minute, in promtool's notation: a healthy hour, an unhealthy hour, and another healthy hour.
const incident = (value: number) => `0+0x59 ${value}+0x59 0+0x59`
/** A counter that grows by one every three minutes of the unhealthy hour. */
const SPARSE = `0+0x59 ${Array.from({ length: 20 }, (_, i) => `${i + 1}+0x2`).join(' ')} 20+0x59`
const CASES: [alert: string, series: Record<string, string>][] = [
  ['WalrusPaused', { 'walrus_status{status="paused"}': incident(1) }],
  ['WalrusFailed', { 'walrus_status{status="failed"}': incident(1) }],
  // The application reopened the log between two scrapes.
  ['WalrusFailed', { walrus_failures_total: '0+0x112 1+0x66' }],
  ['WalrusConsumerStopped', { 'walrus_consumer_state{state="stopped"}': incident(1) }],
  ['WalrusKeysRetrying', { walrus_consumer_retrying_keys: incident(3) }],
  ['WalrusConsumerStalled', { walrus_consumer_stalled_seconds: incident(90) }],
  // A sink rejects every entry of a quiet log. The stall ends a minute after each one.
  [
    'WalrusConsumerGivingUp',
    {
      walrus_consumer_given_up_entries_total: SPARSE,
      walrus_consumer_stalled_seconds: `0+0x59 ${'90 0 0 '.repeat(20)}0+0x59`,
    },
  ],
  ['WalrusConsumerLagGrows', { walrus_consumer_lag_entries: '20000+0x59 20000+100x59 26000-100x59' }],
  [
    'WalrusSlowSync',
    {
      'walrus_sync_duration_seconds_bucket{le="1"}': '0+100x59 6000+90x59 11400+100x59',
      'walrus_sync_duration_seconds_bucket{le="2.5"}': '0+100x179',
      'walrus_sync_duration_seconds_bucket{le="+Inf"}': '0+100x179',
    },
  ],
  ['WalrusManyProducers', { walrus_producers: incident(900) }],
  ['WalrusFollowerBehind', { walrus_follower_unconfirmed_entries: incident(3) }],
  ['WalrusShipperFailed', { 'walrus_shipper_state{state="failed"}': incident(1) }],
  ['WalrusArchiveBehind', { walrus_shipper_lag_seconds: incident(600) }],
]

function promtool(command: 'test' | 'check', content: object): void {
  const file = join(directory, 'input.json')
  writeFileSync(file, JSON.stringify(content))
  const { status, stdout, stderr } = spawnSync('promtool', [command, 'rules', file], { encoding: 'utf8' })
  expect(status, stdout + stderr).toBe(0)
}

it('has a case for every alert', () => {
  expect(new Set([...CASES.map(([alert]) => alert), 'WalrusErasureOverdue'])).toEqual(
    new Set(readFileSync(RULES, 'utf8').match(/(?<=alert: )\w+/g)),
  )
})

const firing = (minute: number, alerts: string[]) => ({
  expr: 'count by (alertname) (ALERTS{alertstate="firing"})',
  eval_time: `${minute}m`,
  exp_samples: alerts.map(name => ({ labels: `{alertname="${name}"}`, value: 1 })),
})

it.each(CASES)('%s fires alone during the incident and resolves afterward', (alert, input) => {
  const test = {
    interval: '1m',
    input_series: Object.entries(input).map(([series, values]) => ({ series, values })),
    promql_expr_test: [firing(55, []), firing(115, [alert]), firing(175, [])],
  }
  promtool('test', { rule_files: [RULES], tests: [test] })
})

it.each([
  ['one bad entry', '0+0x479 1+0x59', []],
  ['one entry every hour', Array.from({ length: 9 }, (_, i) => `${i}+0x59`).join(' '), ['WalrusConsumerGivingUp']],
])('WalrusConsumerGivingUp after %s', (_, values, alerts) => {
  const input_series = [{ series: 'walrus_consumer_given_up_entries_total', values }]
  const test = { interval: '1m', input_series, promql_expr_test: [firing(490, alerts)] }
  promtool('test', { rule_files: [RULES], tests: [test] })
})

// One sample per hour. The clock of promtool starts at 0, which the gauge uses for "never", so the log starts on day 1.
const DAY = 86_400
it.each([
  ['has never completed', { a: '_x24 0+0x240' }, true],
  ['completed once, before a restart', { a: `_x24 ${DAY}+0x5 0+0x234` }, true],
  ['completed on day 5, shortly before a restart', { a: `_x24 0+0x95 ${5 * DAY} _ 0+0x140` }, false],
  ['completed on day 5 in another worker', { a: '_x24 0+0x240', b: `_x120 ${5 * DAY}+0x2` }, false],
])('WalrusErasureOverdue on day 9, if compact() %s', (_, instances, fires) => {
  const input_series = Object.entries(instances).map(([instance, values]) => ({
    series: `walrus_compaction_timestamp_seconds{instance="${instance}"}`,
    values,
  }))
  const promql_expr_test = [firing(6 * 1440, []), firing(9 * 1440, fires ? ['WalrusErasureOverdue'] : [])]
  const test = { interval: '1h', input_series, promql_expr_test }
  promtool('test', { rule_files: [RULES], evaluation_interval: '1h', tests: [test] })
})

it('uses valid PromQL in the dashboard', () => {
  const text = readFileSync(fromRoot('docs/operations/grafana-dashboard.json'), 'utf8')
  const panels: { targets: { expr: string }[] }[] = JSON.parse(text.replaceAll('$__rate_interval', '5m')).panels
  const rules = panels.flatMap(({ targets }) => targets).map(({ expr }, i) => ({ record: `panel_${i}`, expr }))
  promtool('check', { groups: [{ name: 'dashboard', rules }] })
})
