import type { Progress } from '../../common/types/reports.js'
import { bytesText } from '../../util/byte-size.js'
import type { Context } from './run.js'

/** Runs `work` with a progress bar if the context shows progress. */
export async function withProgress<R>(
  label: string,
  { showsProgress }: Context,
  work: (onProgress: ((progress: Progress) => void) | undefined) => Promise<R>,
): Promise<R> {
  if (!showsProgress) return work(undefined)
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
