import { execFileSync } from 'node:child_process'
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { cpus, type } from 'node:os'
import { join } from 'node:path'

const HEADINGS = {
  peers: 'Compared with embedded databases',
  operations: 'Individual operations',
  keys: 'Keyed streams: 1 million events, 200,000 keys',
  commands: 'An event-sourced service, against SQLite',
  stalls: 'Event loop stalls',
  jetstream: 'JetStream: one server on loopback, fsync on every write',
}
/** The README also shows the workload with our worst result among the rest. */
const README_WORKLOADS = ['append-1-writer', 'append-100-writers', 'pipeline-json', 'replay', 'get-bytes']

const median = values => values.toSorted((a, b) => a - b)[values.length >> 1]
const medians = ({ samples }) => Object.values(samples).map(median)
const format = value => value.toLocaleString('en-US', { maximumSignificantDigits: 3 })
const best = ({ unit }, values) => (unit === 'entries/s' ? Math.max(...values) : Math.min(...values))

/** Our cost relative to the best other contender, if there is one. Below 1, walrus-wal is faster. */
export function costRatio(result) {
  const { base, 'walrus-wal': current } = result.samples
  // Adjacent rounds see the same machine load, so their ratio varies much less than either value.
  if (base) return median(current.map((value, i) => (result.unit === 'entries/s' ? base[i] / value : value / base[i])))
  const [ours, ...others] = medians(result)
  if (others.length === 0) return undefined
  return result.unit === 'entries/s' ? best(result, others) / ours : ours / best(result, others)
}

export function formatResult(result) {
  const { name, skipped, samples, unit, target, isRegression } = result
  if (skipped) return `${name.padEnd(22)} skipped: ${skipped}`
  const ratio = costRatio(result)
  const parts = Object.entries(samples).map(([label, values]) => `${label} ${format(median(values))}`)
  if (ratio !== undefined) parts.push(`cost ratio ${format(ratio)}`)
  if (target !== undefined) parts.push(`target ${target} ${(ratio ?? medians(result)[0]) <= target ? 'met' : 'MISSED'}`)
  if (isRegression) parts.push('REGRESSION')
  return `${name.padEnd(22)} ${unit.padEnd(10)} ${parts.join(' | ')}`
}

/** Replaces all published figures with those of this run. */
export function publish(root, results, { rounds, scale }) {
  const run = {
    date: new Date().toISOString().slice(0, 10),
    commit: execFileSync('git', ['describe', '--always', '--dirty'], { cwd: root, encoding: 'utf8' }).trim(),
    machine: `${type()}, ${cpus().length} cores (${cpus()[0].model}), Node.js ${process.versions.node}`,
    peers: JSON.parse(readFileSync(join(root, 'bench/package.json'), 'utf8')).dependencies,
    scale,
    results,
  }
  mkdirSync(join(root, 'bench/results'), { recursive: true })
  writeFileSync(join(root, 'bench/results/latest.json'), `${JSON.stringify(run, null, 2)}\n`)

  const scaleNote = scale === 1 ? '' : ` All data sizes were multiplied by ${scale}.`
  const conditions = `Measured on ${run.date} on ${run.machine}. Timings are medians of ${rounds} rounds.${scaleNote}`
  const inGroup = name => results.filter(({ group, skipped }) => group === name && !skipped)
  const sections = Object.entries(HEADINGS)
    .filter(([group]) => inGroup(group).length > 0)
    .flatMap(([group, heading]) => [`### ${heading}`, (group === 'peers' ? peerTable : baselineTable)(inGroup(group))])
  replaceSection(join(root, 'docs/reference/performance.md'), [conditions, ...sections])

  const peers = inGroup('peers')
  if (peers.length === 0) return
  const [worst] = peers
    .filter(({ name }) => !README_WORKLOADS.includes(name))
    .sort((a, b) => costRatio(b) - costRatio(a))
  const featured = peers.filter(result => result === worst || README_WORKLOADS.includes(result.name))
  writeFileSync(join(root, 'bench/results/chart.svg'), chart(featured))
  replaceSection(join(root, 'README.md'), [
    '![Bar chart of the table below](bench/results/chart.svg)',
    peerTable(featured),
    `${conditions} Every store fsyncs before it acknowledges a write.`,
  ])
}

function replaceSection(path, paragraphs) {
  const section = /(?<=<!-- bench:start -->).*(?=<!-- bench:end -->)/s
  const text = readFileSync(path, 'utf8')
  if (!section.test(text)) throw new Error(`${path} has no bench:start and bench:end comments.`)
  writeFileSync(path, text.replace(section, `\n\n${paragraphs.join('\n\n')}\n\n`))
}

function table(header, rows) {
  const alignment = header.map((_, column) => (column === 0 ? '---' : '--:'))
  return [header, alignment, ...rows].map(cells => `| ${cells.join(' | ')} |`).join('\n')
}

function peerTable(results) {
  const rows = results.map(result => {
    const values = medians(result)
    const cells = values.map(value => (value === best(result, values) ? `**${format(value)}**` : format(value)))
    return [`${result.title} (${result.unit})`, ...cells]
  })
  return table(['Workload', ...Object.keys(results[0].samples)], rows)
}

function baselineTable(results) {
  const rows = results.map(result => {
    const [ours, baseline] = medians(result).map(value => `${format(value)} ${result.unit}`)
    if (baseline === undefined) return [result.title, ours, '', '']
    return [result.title, ours, `${Object.keys(result.samples)[1]}: ${baseline}`, format(costRatio(result))]
  })
  return table(['Workload', 'walrus-wal', 'Baseline', 'Cost ratio'], rows)
}

/** One panel of horizontal bars per workload, in two columns. Each panel has its own scale, starting at zero. */
function chart(results) {
  const panels = results.map((result, panel) => {
    const values = medians(result)
    const bars = Object.keys(result.samples).map((label, row) => {
      const width = Math.max(1, Math.round((230 * values[row]) / Math.max(...values)))
      return `
    <g transform="translate(80 ${26 + 20 * row})">
      <text x="-8" y="12" text-anchor="end">${label}</text>
      <rect width="${width}" height="15" fill="${row === 0 ? '#0969da' : '#afb8c1'}"/>
      <text x="${width + 6}" y="12">${format(values[row])}</text>
    </g>`
    })
    return `
  <g transform="translate(${16 + 410 * (panel % 2)} ${26 + 140 * (panel >> 1)})">
    <text font-size="14" font-weight="bold">${result.title}</text>
    <text y="17" fill="#59636e">${result.unit}, ${result.unit === 'entries/s' ? 'higher' : 'lower'} is better</text>${bars.join('')}
  </g>`
  })
  const size = `width="830" height="${140 * Math.ceil(results.length / 2) + 6}"`
  return `<svg xmlns="http://www.w3.org/2000/svg" ${size} font-family="sans-serif" font-size="12" fill="#1f2328">
  <title>Benchmark results</title>
  <rect ${size} fill="#fff"/>${panels.join('')}
</svg>
`
}
