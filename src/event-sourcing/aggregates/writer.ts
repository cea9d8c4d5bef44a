import { internalsOf, type WriterInternals } from '../../common/internals.js'
import type { Wal } from '../../common/types/log.js'
import { checkArgument } from '../../common/validate.js'

/** The log that commands run on, with the internals that they need. */
export interface Writer<Out, In = Out> extends Pick<WriterInternals<Out, In>, 'log' | 'logger'> {
  readonly wal: Wal<Out, In>
}

const writerRule = {
  must: "be the writer of a log, such as the result of openWal() or the log that 'serve' receives",
  isType: (value: unknown) =>
    typeof (value as Wal<unknown> | undefined)?.submit === 'function' && internalsOf(value as object) !== undefined,
}

/** Throws a TypeError that names `call` if `wal` is not the writer of a log. */
export function writerOf<Out, In>(call: string, wal: Wal<Out, In>): Writer<Out, In> {
  checkArgument(call, 'wal', wal, writerRule)
  const { log, logger } = internalsOf(wal)!
  return { wal, log, logger }
}
