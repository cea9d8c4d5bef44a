import type { Encoding, json, Wal } from '../../src/index.js'

export const ENCODINGS: Record<string, (create: typeof json) => Encoding<unknown>>
export const UPGRADED: typeof ENCODINGS
export function importLines(wal: Wal<unknown>, numbers: number[]): Promise<void>
export function sendRequest(wal: Wal<unknown>, n: number): Promise<boolean>
export function readAll(wal: Wal<unknown>): Promise<{ n: number }[]>
