/** Which fields of an error are stored. Every client has this rule. */

const SECRET_WORD = /secret|passw|passphrase|credential|cookie|(api|private|access|signing)key/;
const SECRET_ENDING = /(token|header)s?$|^auth$|authorization$/;
/** Where HTTP clients and providers' libraries keep a response's body, or parts of it. */
const BODY = /^(data|body|responseBody|error|raw|source|payment_method|(payment|setup)_intent)$/;

export function isSecret(field: string): boolean {
  const name = field.toLowerCase().replace(/[^a-z0-9]/g, "");
  return SECRET_WORD.test(name) || SECRET_ENDING.test(name);
}

/** A provider's response is not searched, because 3-D Secure needs its `client_secret`. */
export function isResponseBody(owner: object, field: string): boolean {
  return BODY.test(field) && (isReply(owner) || isReply(Reflect.get(owner, "response")));
}

/** Stripe's library adds the response's headers to its parsed body. */
export function withoutHeaders(body: unknown): unknown {
  if (typeof body !== "object" || body === null || !("headers" in body)) return body;
  return { ...body, headers: undefined };
}

/** Copies those fields of `owner` that hold no secret. Their values must be plain data. */
export function redact(owner: object, fields: [string, unknown][]): Record<string, unknown> {
  const copy: [string, unknown][] = [];
  for (const [name, value] of fields) {
    if (isResponseBody(owner, name)) copy.push([name, withoutHeaders(value)]);
    else if (!isSecret(name)) copy.push([name, redactValue(value)]);
  }
  return Object.fromEntries(copy);
}

function redactValue(value: unknown): unknown {
  if (typeof value !== "object" || value === null || value instanceof Date) return value;
  return Array.isArray(value) ? value.map(redactValue) : redact(value, Object.entries(value));
}

function isReply(value: unknown): boolean {
  const { status, statusCode, headers, responseHeaders } = Object(value) as Record<string, unknown>;
  return typeof (statusCode ?? status) === "number" && Boolean(headers ?? responseHeaders);
}
