// Sample data: 20,000 US domestic flights from 2001, from the vega-datasets package.
import { readFileSync } from 'node:fs'

export interface Flight {
  date: string
  /** In minutes. Negative if the flight was early. */
  delay: number
  /** In miles. */
  distance: number
  origin: string
  destination: string
}

const file = new URL('../data/flights-20k.json', import.meta.resolve('vega-datasets'))

export const flights: Flight[] = JSON.parse(readFileSync(file, 'utf8'))
