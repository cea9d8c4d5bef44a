// Real records from vega-datasets. Invented ones hide costs, such as that of a number with 17 digits.
import { readFileSync } from 'node:fs'

const readText = file => readFileSync(new URL(`../../node_modules/vega-datasets/data/${file}`, import.meta.url), 'utf8')
const read = file => JSON.parse(readText(file))

/**
 * Returns a function from an index to one of 40,000 US flights of about 70 bytes. Every second one has its time of day as a
 * computed double. Two in three of those are long, such as 23.983333333333334.
 */
export function loadFlights() {
  const [dated, timed] = ['flights-20k.json', 'flights-200k.json'].map(read)
  const flights = dated.flatMap((flight, i) => [flight, timed[10 * i]])
  return index => flights[index % flights.length]
}

/** About 3,200 flat records of 400 bytes. */
export const loadMovies = () => read('movies.json')

/** 20,000 flights of 88 bytes, each with its `origin`. */
export const loadDatedFlights = () => read('flights-20k.json')

/** Seattle's normal temperatures from the start of 2010. Each hourly value is repeated `perHour` times. */
export function loadReadings({ days, perHour }) {
  const rows = readText('seattle-weather-hourly-normals.csv').trim().split('\n').slice(1)
  const hourly = rows.map(row => Number(row.split(',')[2]))
  return Array.from({ length: days * 24 * perHour }, (_, i) => ({
    time: new Date(Date.UTC(2010, 0, 1) + (i * 3_600_000) / perHour).toISOString().replace('.000', ''),
    celsius: hourly[Math.floor(i / perHour) % hourly.length],
  }))
}

export const toNdjson = records => records.map(record => `${JSON.stringify(record)}\n`).join('')
