import type { Readable, Writable } from 'node:stream'
import { wrongType } from '../../common/validate.js'
import { failPromptly } from './pipeline-failure.js'

const FLOWING =
  "The piped stream is already flowing to another 'data' listener, so its first data would be lost. Call its pause() before you add that listener. To record only what follows, call pause() right before pipeline()."
const ITERATED =
  "An iterator or a 'readable' listener is still reading the piped stream, so its first data would be lost. Remove that reader before pipeline(), or make it a stage of the pipeline."
const DRAINED =
  'Other code has already read the piped stream to its end, so its data would be lost. If it is a request, keep body parsers away from this route. A retry needs a new stream. To read a header, use a stage of the pipeline, such as an async generator that yields the rest unchanged.'

/**
 * A listener for 'pipe'. Node takes a source that has already ended for an empty one, so the pipeline would succeed. On
 * Node.js 20, it also would if this stream has already finished, and only the source can then report an error.
 */
export function checkPipe(this: Writable, source: Readable): void {
  if (this.writableFinished)
    return void source.destroy(wrongType('Cannot pipe into a finished stream. Create one for each pipeline.'))
  if (!source.readableDidRead) return
  // pipe() has just added its own listener. It resumes a paused source only after this event.
  if (!source.readableEnded && source.readableFlowing && source.listenerCount('data') > 1)
    return void this.destroy(wrongType(FLOWING))
  if (!source.readableEnded && source.listenerCount('readable') > 0) return void this.destroy(wrongType(ITERATED))
  if (!source.readableEnded) return
  // This also refuses a source that had only a header. It looks the same as one that a pipe or node:readline has drained.
  this.destroy(wrongType(DRAINED))
}

const OWN_STREAM = 'Give each source its own stream and pipeline(), and its own producer id if you use one.'

/**
 * For a stream that splits lines. It also refuses files that are piped in turn, because the first may end within a line.
 * It cannot see sources that do not use pipe(), such as generators.
 */
export function refuseSecondSource(stream: Writable, advice = OWN_STREAM): void {
  const problem = 'A stream that splits lines takes one source, because it could join the lines of two.'
  let first: Readable | undefined
  stream.on('pipe', source => {
    first ??= source
    if (source !== first) failPromptly(stream, wrongType(`${problem} ${advice}`))
  })
}
