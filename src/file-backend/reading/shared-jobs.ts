/** Joins the job that is running for `key`, or else starts one. `running` has a job until it settles. */
export function joinOrStart<Key, R>(running: Map<Key, Promise<R>>, key: Key, start: () => Promise<R>): Promise<R> {
  const job = running.get(key) ?? start().finally(() => running.delete(key))
  running.set(key, job)
  return job
}
