/**
 * An in-memory log and a simulated file system for tests.
 * @experimental
 * @module walrus-wal/testing
 */

export type { File, FileSystem, OpenMode } from '../../common/backend/file-system.js'
export type { MemoryDisk } from './disk-switch.js'
export { MemoryStorage, type MemoryWal, type MemoryWalOptions, openMemoryWal } from './open-memory.js'
export { SimulatedFileSystem, type SimulatedFileSystemOptions } from './simulated.js'
export type { SimulatedFault } from './simulation/faults.js'
export type { SimulatedOperation, SimulatedOperationKind } from './simulation/operation.js'
