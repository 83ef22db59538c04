/** Which fields of an error are stored. Every client has this rule. */

const SECRET_WORD = /secret|passw|passphrase|credential|cookie|(api|private|access|signing)key/;
const SECRET_ENDING = /(token|header)s?$|^auth$|authorization$/;
/** No client stores these names, whatever the error and the policy. */
const LISTED = new RegExp(
  "^(http)?x?(password|secret|(set)?cookie|(proxy)?authorization" +
    "|(api|private)key|(access|auth|refresh)token)$",
);
/** The rule of 0.5.0. Programs of that time may read any other field of their own errors. */
const EARLIER_SECRET = /headers?$|(api|secret)key|^(authorization|password)$/;
/** Where HTTP clients and providers' libraries keep a response's body, or parts of it. */
const BODY = /^(data|body|responseBody|error|raw|source|payment_method|(payment|setup)_intent)$/;
/** The members that tell the errors of those libraries from the application's own. */
const EXCHANGE = ["config", "headers", "request", "response", "responseHeaders"];

/** Removes the secrets of one error. */
export class Redaction {
  readonly #isOwn: boolean;
  readonly #isWide: boolean;
  readonly #isStored: boolean;
  readonly #removed = new Set<string>();

  /**
   * `isStrict` is set if the journal is required. A copy that is not stored is for the attempt that
   * threw the error.
   */
  constructor(error: unknown, isStrict: boolean, { isStored = true } = {}) {
    this.#isStored = isStored;
    this.#isOwn = !EXCHANGE.some((member) => member in Object(error));
    this.#isWide = isStrict || !this.#isOwn;
  }

  /** What to log if the application's own error has lost a value. */
  get warning(): string | undefined {
    if (!this.#isOwn || !this.#removed.size) return undefined;
    return (
      `the recorded copy of a final error lacks ${[...this.#removed].join(", ")}, because that ` +
      "is named like a credential; if you need it, throw a FinalError with it in `data`"
    );
  }

  removes(field: string, value: unknown): boolean {
    const isSecret = this.#isSecret(lettersOf(field));
    const hasData = value !== undefined && value !== null && typeof value !== "function";
    if (isSecret && hasData) this.#removed.add(field);
    return isSecret;
  }

  /** Headers are often a list of pairs. Returns any other item of a list as it is. */
  redactPair(item: unknown): unknown {
    if (!Array.isArray(item) || item.length !== 2) return item;
    const [name, value] = item as unknown[];
    const isListed = typeof name === "string" && LISTED.test(lettersOf(name));
    return isListed && this.removes(name, value) ? [name, null] : item;
  }

  /** Copies those fields of `owner` that hold no secret. Their values must be plain data. */
  copy(owner: object, fields: [string, unknown][]): Record<string, unknown> {
    const kept: [string, unknown][] = [];
    for (const [name, value] of fields) {
      if (isResponseBody(owner, name)) kept.push([name, withoutHeaders(value)]);
      else if (!this.removes(name, value)) kept.push([name, this.#copyValue(value)]);
    }
    return Object.fromEntries(kept);
  }

  #isSecret(name: string): boolean {
    if (this.#isWide) return SECRET_WORD.test(name) || SECRET_ENDING.test(name);
    return LISTED.test(name) ? this.#isStored : EARLIER_SECRET.test(name);
  }

  #copyValue(value: unknown): unknown {
    if (typeof value !== "object" || value === null || value instanceof Date) return value;
    if (Array.isArray(value)) return value.map((item) => this.#copyValue(this.redactPair(item)));
    return this.copy(value, Object.entries(value));
  }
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

function isReply(value: unknown): boolean {
  const { status, statusCode, headers, responseHeaders } = Object(value) as Record<string, unknown>;
  return typeof (statusCode ?? status) === "number" && Boolean(headers ?? responseHeaders);
}

function lettersOf(name: string): string {
  return name.toLowerCase().replace(/[^a-z0-9]/g, "");
}
