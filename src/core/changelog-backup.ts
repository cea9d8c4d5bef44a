/** The warning of a backup that has copied only the changelog of an open state store with an output. */
export function loneChangelogWarning(logName: string): string {
  return `${logName} is the changelog of a state store that has an output and has not been closed. A restore will refuse separate backups of the two with WAL_MISMATCH. Call store.backup(), or close the store first.`
}
