import type { SegmentInfo } from '../../common/types/reports.js'
import { maximum, minimum } from '../../util/arrays.js'
import type { InspectorOptions } from './options.js'
import type { Sample } from './sampler.js'

/** Projected disk usage at the current write rate. */
export interface Forecast {
  /** Bytes per second over the recent samples. Undefined for the first ten seconds. */
  recentRate: number | undefined
  /** Bytes per second over the timestamp range of the log. Undefined if that range is empty. */
  longRate: number | undefined
  /** Estimated size at which retention caps the log. Undefined without retention limits. */
  limitBytes: number | undefined
  /** Undefined if the disk will not fill up, if nothing writes, or if the retention, the rate or the free space is unknown. */
  fullInSeconds: number | undefined
}

const MIN_SAMPLE_SECONDS = 10

interface ForecastInput {
  segments: readonly (SegmentInfo & { compressedBytes?: number | undefined })[]
  samples: readonly Sample[]
  freeBytes: number | undefined
  /** Undefined if it is unknown. */
  retention: InspectorOptions['retention']
  isWriting: boolean
}

export function forecastDiskUsage({ segments, samples, freeBytes, retention, isWriting }: ForecastInput): Forecast {
  const usedBytes = segments.reduce((sum, { bytes, compressedBytes = bytes }) => sum + compressedBytes, 0)
  const uncompressedBytes = segments.reduce((sum, { bytes }) => sum + bytes, 0)
  const writeRate = sampledRate(samples)
  // Assumes that new entries will be compressed like the existing ones.
  const recentRate =
    writeRate && usedBytes < uncompressedBytes ? (writeRate * usedBytes) / uncompressedBytes : writeRate
  const longRate = historicalRate(segments, usedBytes)
  const rate = recentRate ?? longRate
  const limitBytes = retentionLimit(retention, { segments, usedBytes, rate: rate || longRate })
  const mayGrow = limitBytes === undefined ? Number.POSITIVE_INFINITY : Math.max(0, limitBytes - usedBytes)
  const fills = retention !== undefined && isWriting && freeBytes !== undefined && mayGrow > freeBytes
  return { recentRate, longRate, limitBytes, fullInSeconds: fills && rate ? freeBytes / rate : undefined }
}

function sampledRate(samples: readonly Sample[]): number | undefined {
  const seconds = samples.reduce((sum, sample) => sum + sample.seconds, 0)
  return seconds < MIN_SAMPLE_SECONDS ? undefined : samples.reduce((sum, { bytes }) => sum + bytes, 0) / seconds
}

function historicalRate(segments: readonly SegmentInfo[], usedBytes: number): number | undefined {
  const first = minimum(segments.map(({ firstTimestamp = Number.POSITIVE_INFINITY }) => firstTimestamp))
  const last = maximum(segments.map(({ lastTimestamp = Number.NEGATIVE_INFINITY }) => lastTimestamp))
  const seconds = (last - first) / 1000
  return Number.isFinite(seconds) && seconds > 0 ? usedBytes / seconds : undefined
}

/** The tightest retention limit in bytes. An age limit allows one extra segment, the active one. */
function retentionLimit(
  retention: InspectorOptions['retention'],
  { segments, usedBytes, rate }: { segments: readonly SegmentInfo[]; usedBytes: number; rate: number | undefined },
): number | undefined {
  const mean = segments.length === 0 ? 0 : usedBytes / segments.length
  const { maxBytes, maxSegments, maxAgeMs } = retention ?? {}
  const limit = Math.min(
    maxBytes ?? Infinity,
    maxSegments === undefined ? Infinity : maxSegments * mean,
    maxAgeMs === undefined || rate === undefined ? Infinity : (maxAgeMs / 1000) * rate + mean,
  )
  return limit === Infinity ? undefined : Math.round(limit)
}
