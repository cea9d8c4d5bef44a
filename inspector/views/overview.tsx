import { Alert, Facts } from '../components.jsx'
import { formatBytes, formatCount, formatTime, plural } from '../format.js'
import { Plot } from '../plot.jsx'
import type { State, ViewProps } from '../types.js'

export function Overview({ state, samples }: ViewProps) {
  const { stats, writer, verification } = state
  const times = samples.map(({ t }) => t)
  const rates = (name: 'entries' | 'commits' | 'bytes' | 'syncs') =>
    samples.map(sample => sample[name] / Math.max(sample.seconds, 0.001))
  const latencies = (name: 'commitMs' | 'syncMs') =>
    (['p50', 'p99'] as const).map(label => ({ label, values: samples.map(sample => sample[name]?.[label] ?? null) }))
  // A follower may observe several commits as one, so it cannot count them.
  const commits = state.isWriter ? [{ label: 'Commits', values: rates('commits') }] : []
  return (
    <>
      {state.reasons.map(reason => (
        <Alert key={reason}>{reason}</Alert>
      ))}
      <Facts
        layout="tiles"
        rows={[
          ['First index', formatCount(state.firstIndex)],
          ['Last index', formatCount(state.lastIndex)],
          ['Committed index', formatCount(state.committedIndex)],
          ['Durable index', formatCount(state.durableIndex)],
          ['Size', formatBytes(stats?.usedBytes)],
          ['Pending writes', formatBytes(stats?.pendingBytes)],
          ['Entries/s', formatCount(rates('entries').at(-1))],
          ['Syncs/s', formatCount(state.isWriter ? rates('syncs').at(-1) : undefined)],
        ]}
      />
      <div class="grid">
        <Plot
          title="Entries per second"
          times={times}
          unit="count"
          lines={[{ label: 'Entries', values: rates('entries') }, ...commits]}
        />
        <Plot
          title="Bytes per second"
          times={times}
          unit="bytes"
          lines={[{ label: 'Written', values: rates('bytes') }]}
        />
        {state.isWriter && <Plot title="Commit latency" times={times} unit="ms" lines={latencies('commitMs')} />}
        {state.isWriter && <Plot title="Sync latency" times={times} unit="ms" lines={latencies('syncMs')} />}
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
              ['Startup', describeRecovery(state)],
              ['Latency', state.isWriter ? undefined : 'unknown (requires inspectorFor() in the writer process)'],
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

function describeRecovery({ recovery }: State): string {
  if (recovery === undefined) return 'unknown'
  return recovery.clean ? 'clean' : `recovered from unclean shutdown, ${formatBytes(recovery.discardedBytes)} discarded`
}
