import { type ArchiveStore, directoryStore, s3 } from 'walrus-wal/ship'

/** The store that the drill ships to: a directory, or the bucket that the environment names. */
export function drillStore(place: string): ArchiveStore {
  if (!place.startsWith('http')) return directoryStore(place)
  const url = new URL(place)
  const [bucket = '', ...prefix] = url.pathname.slice(1).split('/')
  const { DRILL_ACCESS: accessKeyId = '', DRILL_SECRET: secretAccessKey = '' } = process.env
  return s3({ endpoint: url.origin, bucket, prefix: prefix.join('/'), credentials: { accessKeyId, secretAccessKey } })
}

/** The same, which kills the process at that request: before it is made, or behind it, before anybody hears of the answer. */
export function killedAt(store: ArchiveStore, request: number, moment: 'before' | 'after'): ArchiveStore {
  let count = 0
  const killing = async <R>(work: () => Promise<R>): Promise<R> => {
    const isLast = ++count === request
    if (isLast && moment === 'before') process.kill(process.pid, 'SIGKILL')
    const result = await work()
    if (isLast) process.kill(process.pid, 'SIGKILL')
    return result
  }
  return {
    name: store.name,
    ...(store.isExclusive === undefined ? {} : { isExclusive: store.isExclusive }),
    putIfAbsent: (...given) => killing(() => store.putIfAbsent(...given)),
    get: (...given) => killing(() => store.get(...given)),
    delete: (...given) => killing(() => store.delete(...given)),
    list: (...given) => killing(() => store.list(...given)),
  }
}
