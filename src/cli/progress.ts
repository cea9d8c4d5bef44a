import type { Progress } from '../core/types.js'
import type { Context } from './run.js'
import { bytesText } from './text.js'

/** Runs `work` with a progress bar if standard error is a terminal and --no-progress is not set. */
export async function withProgress<R>(
  label: string,
  { isTerminal, progress = true }: Pick<Context, 'isTerminal'> & { progress?: boolean | undefined },
  work: (onProgress: ((progress: Progress) => void) | undefined) => Promise<R>,
): Promise<R> {
  if (!isTerminal || !progress) return work(undefined)
  const { default: bars } = await import('cli-progress')
  const bar = new bars.SingleBar({
    format: `${label} {bar} {percentage}% {size}`,
    hideCursor: true,
    clearOnComplete: true,
  })
  bar.start(1, 0, { size: '' })
  try {
    return await work(({ done, total, unit }) => {
      bar.setTotal(total)
      bar.update(done, { size: unit === 'bytes' ? bytesText(total) : `${total} entries` })
    })
  } finally {
    bar.stop()
  }
}
