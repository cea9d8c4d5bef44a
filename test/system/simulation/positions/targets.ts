import type { From, WalFollower } from '../../../../src/index.js'
import type { Ledger } from './ledger.js'
import type { Target } from './plan.js'

export interface Destination {
  from: From
  /** The next entry to deliver, or undefined if `from` is not in the log. */
  nextIndex?: number
}

type Bounds = Pick<WalFollower<unknown>, 'firstIndex' | 'committedIndex'>

/** Where a read from `timestamp` starts. Timestamps can be out of order. */
export function indexAtTime(timestamp: number, { firstIndex, committedIndex }: Bounds, { items }: Ledger): number {
  const first = items.slice(firstIndex - 1, committedIndex).find(item => item.timestamp >= timestamp)
  return first?.index ?? committedIndex + 1
}

/** Falls back to another kind if the log has no such entry. */
export function destinationOf({ kind, fraction }: Target, log: Bounds, ledger: Ledger): Destination {
  const { items, truncated } = ledger
  const { firstIndex, committedIndex } = log
  // A follower may not have seen this entry yet.
  const index = Math.floor(firstIndex + fraction * (items.length + 1 - firstIndex))
  const beyond = { from: items.length + 1000 }

  switch (kind) {
    case 'start':
      return { from: 'start', nextIndex: firstIndex }
    case 'end':
      return { from: 'end', nextIndex: committedIndex + 1 }
    case 'index':
      return { from: index, nextIndex: index }
    case 'timestamp': {
      const timestamp = items[index - 1]?.timestamp ?? Date.now() + 1
      return { from: { timestamp }, nextIndex: indexAtTime(timestamp, log, ledger) }
    }
    case 'position': {
      const position = items[index - 2]?.position
      return { from: position ? { position } : index, nextIndex: index }
    }
    case 'beyond':
      return beyond
    case 'deleted':
      return { from: firstIndex - 1 }
    case 'replaced': {
      const position = truncated.findLast(item => item.index >= firstIndex)?.position
      return position ? { from: { position } } : beyond
    }
    case 'foreign': {
      const position = items[index - 1]?.position?.replace(/.$/, digit => (digit === '0' ? '1' : '0'))
      return position ? { from: { position } } : beyond
    }
  }
}
