// For work on the page: serves its files from the tree, so that a change needs only a reload, and hands everything else to a
// real node. `node tests/ui/serve.mjs NODE_HTTP_ADDRESS [PORT]`

import { readFile } from 'node:fs/promises'
import { createServer, request } from 'node:http'

const folder = new URL('../../node/api/rest/src/http/ui/page/', import.meta.url)
const [node = '127.0.0.1:4151', port = '8080'] = process.argv.slice(2)
const [host, nodePort] = node.split(':')
const kinds = { html: 'text/html', css: 'text/css', js: 'text/javascript' }

createServer(async ({ method, url, headers }, answer) => {
  const path = url === '/ui/' ? 'index.html' : /^\/ui\/files\/([\w/]+\.\w+)$/.exec(url)?.[1]
  if (path) {
    try {
      // The node serves all styles as one file.
      const parts = (path === 'ui.css' ? ['theme.css', path, 'drawings.css'] : [path]).map((name) => readFile(new URL(name, folder), 'utf8'))
      const text = (await Promise.all(parts)).join('').replaceAll('FILES', 'files')
      answer.writeHead(200, { 'content-type': kinds[path.split('.').at(-1)], 'cache-control': 'no-store' }).end(text)
    } catch {
      answer.writeHead(404).end()
    }
    return
  }
  // The node refuses other sites' pages, and this one has another port.
  const others = { ...headers }
  delete others.origin
  const asked = request({ host, port: nodePort, method, path: url, headers: { ...others, host: node } }, (told) => {
    answer.writeHead(told.statusCode, told.headers)
    told.pipe(answer)
  })
  asked.on('error', () => answer.destroy())
  answer.req.pipe(asked)
}).listen(Number(port), '127.0.0.1', () => console.log(`http://127.0.0.1:${port}/ui/`))
