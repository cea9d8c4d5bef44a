import type { EventEmitter } from 'node:events'
import type { ConnectionOptions, TlsOptions } from 'node:tls'
import type { WalError } from '../core/errors.js'
import type { Encoding, Logger, ReplicaInfo, Wal, WalOptions, WalReader } from '../core/types.js'

/** Options of `serveWal`. `secret` or `clientCertificates` must be given: nobody is let in unasked. */
export interface ServeOptions {
  /**
   * What both sides know, as text (UTF-8) or bytes: 32 random bytes are best. It is never sent: each side proves that it knows it, to numbers
   * that the other makes up for the connection. It does not encrypt what is sent: over a network use TLS as well.
   */
  secret?: string | Uint8Array
  /**
   * True: with a server that asks for certificates (`requestCert`), only connections whose certificate it has verified are let in. May be
   * used with `secret`, or instead of it. Default false.
   */
  clientCertificates?: boolean
  /** What is between two signs of life, in milliseconds. Default 1,000. */
  heartbeatMs?: number
  /** A copy that is silent for so long is taken for gone, in milliseconds. Default 10,000. */
  timeoutMs?: number
  /** What may wait in memory for one copy that is slow or catches up, in bytes; beyond that it is sent from the files. Default 64 MiB. */
  maxPendingBytes?: number
  /** The path that an HTTP server is asked for. Default `/walrus-standby`. */
  path?: string
  /** Where `server` is an address to listen on: serves TLS there. */
  tls?: TlsOptions
  /** Default: that of the log. */
  logger?: Logger
}
/** Where `serveWal` is to listen: a path is that of a Unix socket, made with mode 0600; a number is a port of this machine. */
export type ServeAddress = string | number | { host?: string; port: number }
/** A log that is served to standbys. */
export interface WalServer extends EventEmitter<WalServerEvents>, AsyncDisposable {
  /** What it listens on: the path of a Unix socket, or `host:port`; undefined for a server of yours that does not listen yet. */
  readonly address: string | undefined
  /** The copies that are, or were, connected. */
  replicas(): ReplicaInfo[]
  /** Ends every connection, and the server where `serveWal` made it. Idempotent. */
  close(): Promise<void>
}
export interface WalServerEvents {
  /** A copy has proved who it is and is sent the log. */
  connect: [{ id: string; address: string }]
  /** A copy has all there is: from now on each commit goes to it as it is written. */
  live: [{ id: string; address: string }]
  disconnect: [{ id: string; address: string; error: Error | undefined }]
  /** A connection was refused: it did not prove who it is, or what it has does not fit. */
  refuse: [{ address: string; error: Error }]
  /** A copy has been promoted: this log is out of service. */
  fenced: [{ id: string; error: WalError }]
  close: []
}
/** Options of `standbyWal`. */
export interface StandbyOptions {
  /** As the server's. */
  secret?: string | Uint8Array
  /** Options of the TLS connection: `ca`, and `cert` and `key` where the server asks for a certificate. */
  tls?: ConnectionOptions
  /** What is between two signs of life, in milliseconds. Default 1,000. */
  heartbeatMs?: number
  /** A connection that is not made, or is silent, for so long is given up, in milliseconds. Default 10,000. */
  timeoutMs?: number
  /** How long to wait before connecting again, in milliseconds: twice as long each time, with up to half of it by chance. Default 100 to 10,000. */
  retry?: { minDelayMs?: number; maxDelayMs?: number }
  /**
   * What becomes of entries in the directory that the log does not have, because they were appended there by a writer that was taken over.
   * `'refuse'`, the default: the standby stops with `WAL_FENCED` and their range. `'set-aside'`: the old log is kept in `standby/aside-<n>`,
   * and a new base takes its place.
   */
  onDiverged?: 'refuse' | 'set-aside'
  /** How long `standbyWal` waits where there is no log in the directory yet and none can be had, in milliseconds; then `WAL_TIMEOUT`. Default 30,000. */
  startTimeoutMs?: number
  /** Ends the waiting: `standbyWal` rejects with its reason. It has no say once the standby is there. */
  signal?: AbortSignal
  /** Memory for what was read last, in bytes. */
  readCacheBytes?: number
  /** Milliseconds between looks at the copy where the file system does not tell of changes. Default 25. */
  pollIntervalMs?: number
  /**
   * Mode of every file of the copy, whatever the umask; directories get x where files get r. Default 0o600. A promoted log keeps it, unless
   * `promote` is given another.
   */
  fileMode?: number
  /** Default: silence. */
  logger?: Logger
  /** The FileSystem of walrus-wal/testing. Default: that of the machine. */
  fileSystem?: unknown
}
/** How a standby stands to its writer. */
export interface StandbyStatus {
  /** 32 hex digits: what the writer calls this copy. */
  id: string
  /**
   * `'connecting'`: there is no connection, and one is tried for; `'catching-up'`: it is sent what is in the writer's files; `'live'`: each
   * commit as it is written. `'stopped'`: it will not try again (`error` says why). `'promoted'`, `'closed'`.
   */
  state: 'connecting' | 'catching-up' | 'live' | 'stopped' | 'promoted' | 'closed'
  /** Why there is no connection; undefined while there is one. */
  error: Error | undefined
  /** Last index on stable storage here; readers see it once the writer has it too. */
  durableIndex: number
  /** Bytes received since the standby was opened. */
  receivedBytes: number
  /** Bytes per second received, of late. */
  bytesPerSecond: number
  /** Milliseconds since the writer was heard of last; undefined: never. */
  silentMs: number | undefined
  /** Connections that were made. */
  connects: number
  /** New bases that were received. */
  bases: number
}
/** Events that happen before `standbyWal` has resolved are emitted right after it has. */
export interface StandbyEvents {
  connect: [{ address: string }]
  /** It has all that there was: from now on it follows as it happens. */
  live: [{ durableIndex: number }]
  /** The connection was lost, or could not be made; the next attempt comes after `retryMs`. */
  disconnect: [{ error: Error; retryMs: number }]
  /** What it has does not lead to what there is: it is sent the log anew. `lost`: the entries in between, or those the log does not have. */
  rebase: [{ reason: 'gap' | 'diverged'; lost?: { firstIndex: number; lastIndex: number } }]
  /** The new base has taken the place of the old log, which is kept in `keptIn` where it had entries of its own. */
  rebased: [{ keptIn?: string }]
  /** It will not try again: the error says why. */
  stop: [{ error: WalError }]
}
/** Options of `promote`: those of `openWal`; the encoding is that of the standby unless another is given. */
export type PromoteOptions = WalOptions & { encoding?: Encoding<never, unknown> }
/** A warm standby: a reader of the copy, kept up to date by its writer, until it is promoted. It keeps the process alive until it is closed. */
export interface StandbyWal<out T, in In = T> extends WalReader<T> {
  /** How the copy stands to its writer, and events of that; the events of the log itself are those of every reader. */
  readonly replication: StandbyReplication
  /**
   * Makes the copy a log of its own that can be written to, in a new epoch, with every entry that was received. The standby is closed; the
   * old writer is told as soon as it can be reached, fails with `WAL_FAILED`, and is refused from now on. Rejects with WAL_NOT_FOUND where
   * there is no log yet, WAL_CLOSED, and what `openWal` rejects with. There is no election: who calls this decides.
   */
  promote(options?: PromoteOptions): Promise<Wal<T, In>>
}
export interface StandbyReplication extends EventEmitter<StandbyEvents> {
  status(): StandbyStatus
  /** Resolves once it has all there is at the writer. Rejects with WAL_CLOSED, with why it has stopped, or the signal's reason. */
  waitForLive(options?: { signal?: AbortSignal }): Promise<void>
}
