import { invalidOption } from '../core/validate.js'

/** What a log on a cluster is called by the engine. Subjects with `tip` and `writer` are spoken and not stored. */
export interface LogNames {
  /** What messages call the log. */
  readonly name: string
  readonly stream: string
  readonly entries: string
  readonly controls: string
  /** Where the writer tells how far it is. */
  readonly tip: string
  /** Where the writer answers that it is alive. */
  readonly writer: string
  readonly checkpointStream: string
  /** Checkpoints lie under this and a key. */
  readonly checkpoints: string
}

/** Throws WAL_INVALID_OPTION for a name that the engine would not take. */
export function namesOf(name: string): LogNames {
  if (!/^[A-Za-z0-9_-]{1,128}$/.test(name))
    throw invalidOption(`The name of a log on a cluster has 1 to 128 of A-Z a-z 0-9 _ -, got '${name}'`)
  const bucket = `WALC_${name}`
  return {
    name: `jetstream/${name}`,
    stream: `WAL_${name}`,
    entries: `wal.${name}.log`,
    controls: `wal.${name}.ctl`,
    tip: `wal.${name}.tip`,
    writer: `wal.${name}.writer`,
    checkpointStream: `KV_${bucket}`,
    checkpoints: `$KV.${bucket}`,
  }
}
