// The one place that reads the words of a refusal, which are all that is left behind a proxy that strips headers.

export interface Refusal {
  code: string
  index?: number
  limit?: number
}

const BEGINNINGS = {
  message_too_large: /^headers and body may have (?<bytes>\d+) /,
  body_too_large: /^(the body is beyond --max-body-size|BODY_TOO_BIG)/,
  delay_too_long: /^(delay|at)=\S+ is (out of range: write \S+ to|too far ahead: write a time within) (?<time>\S+)/,
  auth_unavailable: /^AUTH_FAILED/,
  untrusted: /^untrusted client/,
  full: /^(channel|quota) [^"]* is full/,
}
const BY_STATUS: Record<number, string> = { 400: 'invalid', 401: 'unauthorized', 403: 'forbidden', 404: 'not_found', 503: 'unavailable' }
const MILLISECONDS: Record<string, number> = { ms: 1, s: 1000, m: 60_000, h: 3_600_000, d: 86_400_000 }

export function ofSentence(status: number, text: string): Refusal {
  const [prefix = '', number] = /^message ([1-9]\d*): /.exec(text) ?? []
  const index = number ? Number(number) - 1 : undefined
  for (const [code, beginning] of Object.entries(BEGINNINGS)) {
    const found = beginning.exec(text.slice(prefix.length))
    if (found) return { code, index, limit: limit(found.groups ?? {}) }
  }
  return { code: BY_STATUS[status] ?? 'other', index }
}

function limit({ bytes, time }: Record<string, string>): number | undefined {
  if (!time) return bytes ? Number(bytes) : undefined
  const parts = [...time.matchAll(/([\d.]{1,20})(ms|[smhd])/g)]
  return Math.round(parts.reduce((sum, [, number, unit]) => sum + Number(number) * MILLISECONDS[unit!]!, 0))
}
