import { Alert, Facts } from '../components.jsx'
import { formatBytes, formatCount, formatTime, plural } from '../format.js'
import { Plot } from '../plot.jsx'
import type { State, ViewProps } from '../types.js'
import { currentReasons } from './reasons.js'

export function Overview({ state, samples }: ViewProps) {
  const { stats, writer, verification } = state
  // Without a writer there is nothing to chart, and no rate or latency to report.
  const isLive = writer?.state !== 'closed' && writer?.state !== 'crashed'
  const entries = state.segments?.reduce(
    (sum, { firstIndex, lastIndex }) => sum + Math.max(0, lastIndex + 1 - Math.max(firstIndex, state.firstIndex ?? 1)),
    0,
  )
  const activity = [
    ['Committed index', formatCount(state.committedIndex)],
    ['Durable index', formatCount(state.durableIndex)],
    ['Pending writes', formatBytes(stats?.pendingBytes)],
    ['Entries/s', formatCount(ratesOf(samples, 'entries').at(-1))],
    ['Syncs/s', formatCount(state.isWriter ? ratesOf(samples, 'syncs').at(-1) : undefined)],
  ] as const
  const contents = [
    [state.mayHaveErased ? 'Entries, including erased' : 'Entries', formatCount(entries)],
    ['Consumers', formatCount(state.consumers?.filter(({ isView, isShipper }) => !isView && !isShipper).length)],
    [
      'Views',
      state.consumers?.filter(({ isView, holdKind }) => isView && holdKind !== 'snapshot-store').length || undefined,
    ],
  ] as const
  return (
    <>
      {currentReasons(state).map(reason => (
        <Alert key={reason}>{reason}</Alert>
      ))}
      {state.full && (
        <a class="button" href="#disk">
          Show what frees the log
        </a>
      )}
      <Facts
        layout="tiles"
        rows={[
          ['First index', formatCount(state.firstIndex)],
          ['Last index', formatCount(state.lastIndex)],
          ['Size', formatBytes(stats?.usedBytes)],
          ...(isLive ? activity : contents),
        ]}
      />
      <div class="grid">
        {isLive && <Plots state={state} samples={samples} />}
        <section class="card">
          <h2>Writer</h2>
          <Facts
            rows={[
              [
                'Process',
                writer?.state === 'closed'
                  ? 'none'
                  : `${writer?.pid ?? 'unknown'}${writer?.host ? ` on ${writer.host}` : ''}`,
              ],
              ['Startup', isLive ? describeRecovery(state) : undefined],
              ['Shutdown', isLive ? undefined : writer?.state === 'closed' ? 'clean' : 'unclean'],
              [
                'Latency',
                state.isWriter || !isLive ? undefined : 'unknown (requires inspectorFor() in the writer process)',
              ],
            ]}
          />
        </section>
        <section class="card">
          <h2>Log</h2>
          <Facts
            rows={[
              [
                'Last entry',
                (state.committedIndex ?? 0) < (state.firstIndex ?? 1) ? 'none' : formatTime(state.lastEntryTime),
              ],
              ['Segments', formatCount(stats?.segments)],
              [
                'Integrity',
                verification.kind === 'done'
                  ? `${plural(verification.report.findings.length, 'finding')} at ${formatTime(verification.at)}`
                  : 'not verified',
              ],
            ]}
          />
        </section>
      </div>
    </>
  )
}

const ratesOf = (samples: ViewProps['samples'], name: 'entries' | 'commits' | 'bytes' | 'syncs') =>
  samples.map(sample => sample[name] / Math.max(sample.seconds, 0.001))

function Plots({ state, samples }: Pick<ViewProps, 'state' | 'samples'>) {
  const times = samples.map(({ t }) => t)
  const latencies = (name: 'commitMs' | 'syncMs') =>
    (['p50', 'p99'] as const).map(label => ({ label, values: samples.map(sample => sample[name]?.[label] ?? null) }))
  // A follower may observe several commits as one, so it cannot count them.
  const commits = state.isWriter ? [{ label: 'Commits', values: ratesOf(samples, 'commits') }] : []
  return (
    <>
      <Plot
        title="Entries per second"
        times={times}
        unit="count"
        lines={[{ label: 'Entries', values: ratesOf(samples, 'entries') }, ...commits]}
      />
      <Plot
        title="Bytes per second"
        times={times}
        unit="bytes"
        lines={[{ label: 'Written', values: ratesOf(samples, 'bytes') }]}
      />
      {state.isWriter && <Plot title="Commit latency" times={times} unit="ms" lines={latencies('commitMs')} />}
      {state.isWriter && <Plot title="Sync latency" times={times} unit="ms" lines={latencies('syncMs')} />}
    </>
  )
}

function describeRecovery({ recovery }: State): string {
  if (recovery === undefined) return 'unknown'
  return recovery.clean ? 'clean' : `recovered from unclean shutdown, ${formatBytes(recovery.discardedBytes)} discarded`
}
