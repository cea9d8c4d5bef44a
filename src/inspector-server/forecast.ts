import type { SegmentInfo } from '../core/types.js'
import type { InspectorOptions } from './options.js'
import type { Sample } from './sampler.js'

/** What becomes of the disk if things go on as they do. */
export interface Forecast {
  /** Bytes a second, by what was seen since somebody looks; undefined before ten seconds of it. */
  recentRate: number | undefined
  /** Bytes a second, by the timestamps of the entries that there are; undefined where they tell no span. */
  longRate: number | undefined
  /** Bytes that retention lets the log grow to, at the rate that is known best; undefined without limits. */
  limitBytes: number | undefined
  /** Seconds until the disk is full; undefined where it never is, or cannot be told. */
  fullInSeconds: number | undefined
}

const FEWEST_SECONDS = 10

interface Known {
  segments: readonly SegmentInfo[]
  samples: readonly Sample[]
  freeBytes: number | undefined
  retention: InspectorOptions['retention']
}

export function forecastOf({ segments, samples, freeBytes, retention }: Known): Forecast {
  const usedBytes = segments.reduce((sum, { bytes }) => sum + bytes, 0)
  const recentRate = recentRateOf(samples)
  const longRate = longRateOf(segments, usedBytes)
  const rate = recentRate || longRate
  const limitBytes = limitOf(retention, { segments, usedBytes, rate })
  const mayGrow = limitBytes === undefined ? Number.POSITIVE_INFINITY : Math.max(0, limitBytes - usedBytes)
  const isBounded = freeBytes === undefined || mayGrow <= freeBytes
  return { recentRate, longRate, limitBytes, fullInSeconds: isBounded || !rate ? undefined : freeBytes / rate }
}

function recentRateOf(samples: readonly Sample[]): number | undefined {
  const seconds = samples.reduce((sum, sample) => sum + sample.seconds, 0)
  return seconds < FEWEST_SECONDS ? undefined : samples.reduce((sum, { bytes }) => sum + bytes, 0) / seconds
}

function longRateOf(segments: readonly SegmentInfo[], usedBytes: number): number | undefined {
  const first = Math.min(...segments.map(({ firstTimestamp = Number.POSITIVE_INFINITY }) => firstTimestamp))
  const last = Math.max(...segments.map(({ lastTimestamp = Number.NEGATIVE_INFINITY }) => lastTimestamp))
  const seconds = (last - first) / 1000
  return Number.isFinite(seconds) && seconds > 0 ? usedBytes / seconds : undefined
}

/** The tightest of the limits, in bytes. The active segment counts, and is there beside those whose age counts. */
function limitOf(
  retention: InspectorOptions['retention'],
  { segments, usedBytes, rate }: { segments: readonly SegmentInfo[]; usedBytes: number; rate: number | undefined },
): number | undefined {
  const mean = segments.length === 0 ? 0 : usedBytes / segments.length
  const { maxBytes, maxSegments, maxAgeMs } = retention ?? {}
  const limits = [
    ...(maxBytes === undefined ? [] : [maxBytes]),
    ...(maxSegments === undefined ? [] : [maxSegments * mean]),
    ...(maxAgeMs === undefined || rate === undefined ? [] : [(maxAgeMs / 1000) * rate + mean]),
  ]
  return limits.length === 0 ? undefined : Math.round(Math.min(...limits))
}
