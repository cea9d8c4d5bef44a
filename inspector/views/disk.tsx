import { formatDuration } from '../../src/util/duration.js'
import { Facts } from '../components.jsx'
import { formatBytes, formatCount, formatTime } from '../format.js'
import { Plot } from '../plot.jsx'
import type { State, ViewProps } from '../types.js'

export function Disk({ state, samples }: ViewProps) {
  const { forecast, retention, segments = [], consumers = [] } = state
  const rate = (value: number | undefined) =>
    value === undefined ? 'unknown' : `${formatBytes(value * 86_400)} per day`
  const oldest = segments.find(({ firstTimestamp }) => firstTimestamp !== undefined)?.firstTimestamp
  const usedBytes = state.stats?.usedBytes
  const savedBytes = segments.reduce((sum, { bytes, compressedBytes = bytes }) => sum + bytes - compressedBytes, 0)
  const facts: [string, string][] = [
    ['Log size', formatBytes(usedBytes && usedBytes - savedBytes)],
    ['Free disk space', formatBytes(state.freeBytes)],
    ['Oldest segment starts', formatTime(oldest)],
    ['Recent write rate', rate(forecast?.recentRate)],
    ['Average write rate', rate(forecast?.longRate)],
    ['Retention', describeRetention(retention)],
    ['Estimated size limit', formatBytes(forecast?.limitBytes)],
    ['Held for consumers', describeHolds(consumers)],
  ]
  return (
    <>
      <p class={`notice ${isSoon(forecast?.fullInSeconds) ? 'bad' : ''}`} data-testid="forecast">
        {describeForecast(state)}
      </p>
      <div class="grid">
        <section class="card">
          <h2>Disk usage</h2>
          <Facts rows={facts} />
        </section>
        <Plot
          title="Log size"
          times={samples.map(({ t }) => t)}
          unit="bytes"
          lines={[{ label: 'Size', values: samples.map(({ usedBytes }) => usedBytes) }]}
        />
      </div>
    </>
  )
}

const SOON_SECONDS = 2 * 86_400

function isSoon(seconds: number | undefined): boolean {
  return seconds !== undefined && seconds < SOON_SECONDS
}

function describeForecast({ forecast, freeBytes }: State): string {
  if (freeBytes === 0) return 'The disk is full.'
  if (forecast?.fullInSeconds !== undefined)
    return `At the current write rate, the disk will be full in ${formatDuration(forecast.fullInSeconds)}.`
  if (freeBytes === undefined) return 'Free disk space is unknown.'
  if (forecast?.limitBytes !== undefined)
    return 'Retention limits the log size, unless a consumer or archive holds segments.'
  return 'Not enough writes to forecast disk usage.'
}

function describeRetention({ maxBytes, maxSegments, maxAgeMs }: State['retention']): string {
  const limits = [
    ...(maxBytes === undefined ? [] : [`at most ${formatBytes(maxBytes)}`]),
    ...(maxSegments === undefined ? [] : [`at most ${formatCount(maxSegments)} segments`]),
    ...(maxAgeMs === undefined ? [] : [`${formatDuration(maxAgeMs / 1000)} of history`]),
  ]
  return limits.length === 0 ? 'unknown' : limits.join(', ')
}

function describeHolds(consumers: NonNullable<State['consumers']>): string {
  const holding = consumers.filter(({ heldBytes }) => heldBytes > 0)
  if (holding.length === 0) return 'none'
  return holding.map(({ name, heldBytes }) => `${formatBytes(heldBytes)} for ${name}`).join(', ')
}
