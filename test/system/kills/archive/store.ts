import { type ArchiveStore, directoryStore, s3 } from 'walrus-wal/ship'

export function drillStore(location: string): ArchiveStore {
  if (!location.startsWith('http')) return directoryStore(location)
  const url = new URL(location)
  const [bucket = '', ...prefix] = url.pathname.slice(1).split('/')
  const { DRILL_ACCESS: accessKeyId = '', DRILL_SECRET: secretAccessKey = '' } = process.env
  return s3({ endpoint: url.origin, bucket, prefix: prefix.join('/'), credentials: { accessKeyId, secretAccessKey } })
}

/** Wraps a store to kill the process just before or after the nth PUT or DELETE. */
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
    putIfAbsent: (...args) => killing(() => store.putIfAbsent(...args)),
    get: (...args) => store.get(...args),
    delete: (...args) => killing(() => store.delete(...args)),
    list: (...args) => store.list(...args),
  }
}
