// An application for Express, with its defaults. It notes each job in the file `jobs`, and exits at a poisonous one.
const { appendFileSync } = require('node:fs')
const express = require('express')

const app = express()
app.post('/jobs', express.json(), (request, response) => {
  const { name } = request.body
  appendFileSync('jobs', `${name} ${request.get('Bruit-Attempts')}\n`)
  if (name === 'poison') process.exit(1)
  setTimeout(() => response.sendStatus(204), 20)
})

const server = app.listen(Number(process.argv[2]), '127.0.0.1')
process.on('SIGTERM', () => server.close())
