import type { ConsumerInfo, SegmentInfo } from '../core/types.js'
import { nodeFileSystem } from '../file-system/node.js'
import { health } from '../telemetry/health.js'
import type { Epochs } from './epochs.js'
import { forecastOf } from './forecast.js'
import type { InspectorOptions } from './options.js'
import type { Sampler } from './sampler.js'
import type { InspectedLog } from './source.js'
import type { Verification } from './verification.js'

export interface StateConfig {
  log: InspectedLog
  options: InspectorOptions
  sampler: Sampler
  epochs: Epochs
  verification: Verification
  now: () => number
}

/** A segment as the page draws it. */
export interface ShownSegment extends SegmentInfo {
  /** Of the epoch that it begins in; absent where that cannot be read. */
  epoch?: number
  /** Kinds of what the last verification found in it. */
  damage: string[]
}

/** Everything the page shows but entries. `since`: time of the last sample that it has. */
export async function stateOf(config: StateConfig, since: number): Promise<object> {
  const { log, options, sampler, verification, now } = config
  const { reader } = log
  const { ok, status, reasons } = health(reader)
  const samples = sampler.since(since)
  const common = { now: now(), directory: reader.directory, isWriter: log.isWriter, ok, status, reasons, samples }
  const allowChanges = options.allowChanges === true && log.seek !== undefined
  const settings = { allowChanges, retention: shownLimits(options.retention), verification: verification.state }
  if (status === 'closed' || status === 'closing') return { ...common, ...settings }
  const { firstIndex, lastIndex, committedIndex, durableIndex, recoveryReport: recovery } = reader
  const segments = reader.segments()
  const freeBytes = await nodeFileSystem.freeBytes?.(reader.directory).catch(() => undefined)
  const known = { segments, samples: sampler.since(0), freeBytes, retention: options.retention }
  return {
    ...common,
    ...settings,
    ...{ firstIndex, lastIndex, committedIndex, durableIndex, recovery, freeBytes },
    stats: reader.stats(),
    forecast: forecastOf(known),
    consumers: (await log.consumers()).map(shownConsumer),
    segments: await shownSegments(config, segments),
  }
}

async function shownSegments({ epochs, verification }: StateConfig, segments: SegmentInfo[]): Promise<ShownSegment[]> {
  const known = await epochs.of(segments)
  return segments.map(segment => {
    const epoch = known.get(segment.id)
    const found = verification.findings.filter(finding => finding.segment === segment.path)
    const damage = [...new Set(found.map(({ kind }) => kind))]
    return { ...segment, ...(epoch === undefined ? {} : { epoch }), damage }
  })
}

/** An error is an object that JSON would show as `{}`. */
function shownConsumer({ error, ...consumer }: ConsumerInfo): object {
  if (error === undefined) return consumer
  return { ...consumer, error: error instanceof Error ? error.message : String(error) }
}

function shownLimits({ maxSegments, maxBytes, maxAgeMs }: InspectorOptions['retention'] = {}): object {
  return { maxSegments, maxBytes, maxAgeMs }
}
