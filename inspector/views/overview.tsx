import { Plot } from '../plot.jsx'
import { bytesText, countText, timeText } from '../text.js'
import type { Sample, ViewProps } from '../types.js'

const perSecond = (value: number, { seconds }: Sample) => value / Math.max(seconds, 0.001)
const msText = (ms: number) => (ms >= 1000 ? `${(ms / 1000).toFixed(1)} s` : `${Number(ms.toPrecision(3))} ms`)

export function Overview({ state, samples }: ViewProps) {
  const times = samples.map(({ t }) => t)
  const last = samples.at(-1)
  return (
    <>
      {state.reasons.map(reason => (
        <p class="bad" key={reason}>
          {reason}
        </p>
      ))}
      <Figures state={state} last={last} />
      <div class="plots">
        <Plot
          title="Entries a second"
          times={times}
          format={value => countText(Math.round(value))}
          lines={[
            { label: 'entries', values: samples.map(each => perSecond(each.entries, each)) },
            { label: 'commits', values: samples.map(each => perSecond(each.commits, each)) },
          ]}
        />
        <Plot
          title="Bytes a second"
          times={times}
          format={bytesText}
          lines={[{ label: 'bytes', values: samples.map(each => perSecond(each.bytes, each)) }]}
        />
        {state.isWriter ? (
          <>
            <Plot title="Commit latency" times={times} format={msText} lines={latencyLines(samples, 'commitMs')} />
            <Plot title="Sync latency" times={times} format={msText} lines={latencyLines(samples, 'syncMs')} />
          </>
        ) : (
          <p class="dim">
            How long commits and syncs take only the writing process knows: mount <code>inspectorFor(wal)</code> there
            to see it.
          </p>
        )}
      </div>
      <Recovery state={state} />
    </>
  )
}

function latencyLines(samples: Sample[], what: 'commitMs' | 'syncMs') {
  return [
    { label: 'middle', values: samples.map(sample => sample[what]?.p50 ?? null) },
    { label: 'slowest', values: samples.map(sample => sample[what]?.max ?? null) },
  ]
}

function Figures({ state, last }: { state: ViewProps['state']; last: Sample | undefined }) {
  const figures: [string, string][] = [
    ['first', countText(state.firstIndex)],
    ['last', countText(state.lastIndex)],
    ['committed', countText(state.committedIndex)],
    ['durable', countText(state.durableIndex)],
    ['segments', countText(state.stats?.segments)],
    ['size', bytesText(state.stats?.usedBytes)],
    ['waiting', bytesText(state.stats?.pendingBytes)],
    ['entries / s', countText(last && Math.round(perSecond(last.entries, last)))],
    ['syncs / s', countText(last && Math.round(perSecond(last.syncs, last)))],
    ['written', state.stats?.io ?? '–'],
  ]
  return (
    <dl class="figures">
      {figures.map(([name, value]) => (
        <div key={name}>
          <dt>{name}</dt>
          <dd data-testid={`figure-${name}`}>{value}</dd>
        </div>
      ))}
    </dl>
  )
}

function Recovery({ state: { recovery, segments } }: { state: ViewProps['state'] }) {
  const newest = segments?.findLast(({ lastTimestamp }) => lastTimestamp !== undefined)
  return (
    <p class="dim">
      Last entry at {timeText(newest?.lastTimestamp)}.{' '}
      {recovery &&
        !recovery.clean &&
        `The opening recovered the log: ${bytesText(recovery.discardedBytes)} left out as torn.`}
    </p>
  )
}
