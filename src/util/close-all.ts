/** Closes all files even if some fail, then throws the first error. */
export async function closeAll(files: readonly { close(): Promise<void> }[]): Promise<void> {
  const outcomes = await Promise.allSettled(files.map(file => file.close()))
  for (const outcome of outcomes) if (outcome.status === 'rejected') throw outcome.reason
}
