import type { HoldReport } from '../../src/engine/hold-advice.js'
import { formatDuration } from '../../src/util/duration.js'
import { Facts } from '../components.jsx'
import { formatBytes, formatCount, formatTime } from '../format.js'
import { Plot } from '../plot.jsx'
import type { State, ViewProps } from '../types.js'
import { Holds } from './holds.jsx'
import { isBlocking, useHolds } from './use-holds.js'

export function Disk({ state, samples }: ViewProps) {
  const { forecast, full, segments = [] } = state
  const held = useHolds(state)
  const rate = (value: number | undefined) =>
    value === undefined ? 'unknown' : `${formatBytes(value * 86_400)} per day`
  const oldest = segments.find(({ firstTimestamp }) => firstTimestamp !== undefined)?.firstTimestamp
  const usedBytes = state.stats?.usedBytes
  const savedBytes = segments.reduce((sum, { bytes, compressedBytes = bytes }) => sum + bytes - compressedBytes, 0)
  const facts: [string, string | undefined][] = [
    ['Log size', formatBytes(usedBytes && usedBytes - savedBytes)],
    ['Free disk space', formatBytes(state.freeBytes)],
    ['Last reported full', state.lastFullAt === undefined ? undefined : formatTime(state.lastFullAt)],
    ['Oldest segment starts', formatTime(oldest)],
    ['Recent write rate', isStopped(state) ? undefined : rate(forecast?.recentRate)],
    ['Average write rate', rate(forecast?.longRate)],
    ['Retention', describeRetention(state)],
    ['Estimated size limit', formatBytes(forecast?.limitBytes)],
  ]
  return (
    <>
      <p
        class={`notice ${full || (!state.deletesConsumed && isSoon(forecast?.fullInSeconds)) ? 'bad' : ''}`}
        data-testid="forecast"
      >
        {full ? describeFull(state, held.holds) : describeForecast(state)}
      </p>
      <Holds state={state} held={held} />
      <div class="grid">
        <section class="card">
          <h2>Disk usage</h2>
          <Facts rows={facts} />
          {segments.length > 0 && (full?.cause === 'limit' || state.retention?.maxBytes !== undefined) && (
            <p class="dim" data-testid="limit-note">
              The log is full before its size reaches retention.maxBytes. That limit also counts index files, rounds
              each file up to whole blocks, and keeps room for the next write and for recovery. The heldBytes of a
              warning also includes the index files and the rounding.
            </p>
          )}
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

function isStopped({ writer }: State): boolean {
  return writer?.state === 'closed' || writer?.state === 'crashed'
}

/** The table lacks what is no reader, such as a backup, and all holds of a log in JetStream. */
function describeFull(state: State, holds: readonly HoldReport[] = []): string {
  const { message, advice } = state.full!
  const isInTable = holds.some(hold => isBlocking(hold, state))
  return isInTable ? `${message} The table below says who keeps it full, and what to do.` : message + advice
}

function describeForecast(state: State): string {
  const { forecast, freeBytes, retention } = state
  if (isStopped(state)) return 'No service is writing, so there is no forecast.'
  if (freeBytes === undefined) return 'Free disk space is unknown.'
  if (retention === undefined) return "There is no forecast, because only the service knows the log's retention."
  if (state.deletesConsumed) return 'The log deletes what its readers have processed, so its size depends on their lag.'
  if (forecast?.fullInSeconds !== undefined) {
    const rate = forecast.recentRate === undefined ? 'average' : 'recent'
    return `At the ${rate} write rate, the disk will be full in ${formatDuration(forecast.fullInSeconds)}.`
  }
  if (retention.maxBytes !== undefined) return 'Retention limits the size of the log.'
  if (forecast?.limitBytes !== undefined)
    return 'Retention limits the size of the log, unless a reader holds its segments.'
  return 'Not enough writes to forecast disk usage.'
}

function describeRetention({ retention, deletesConsumed }: State): string {
  if (retention === undefined) return 'unknown'
  const { maxBytes, maxSegments, maxAgeMs } = retention
  const limits = [
    ...(maxBytes === undefined ? [] : [`at most ${formatBytes(maxBytes)}`]),
    ...(maxSegments === undefined ? [] : [`at most ${formatCount(maxSegments)} segments`]),
    ...(maxAgeMs === undefined ? [] : [`${formatDuration(maxAgeMs / 1000)} of history`]),
    ...(deletesConsumed ? ['until processed'] : []),
  ]
  return limits.length === 0 ? 'none' : limits.join(', ')
}
