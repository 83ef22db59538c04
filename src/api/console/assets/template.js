// Turns the fields of the completion form into the response to store.

/** @param {AdminRecord} record */
export function placeholders({ key, tenant, request_id, upstream_key, references }) {
  // A digest of the key is not what the client sent, so it must not end up in a response.
  const sent = /^digest:[0-9a-f]{64}$/.test(key) ? undefined : key;
  const values = Object.entries({ key: sent, tenant, request_id, upstream_key, ...references });
  // Nor must a value that was truncated or was not valid UTF-8.
  return new Map(values.filter(([, value]) => value != null && !/…$|\ufffd/.test(value)));
}

/**
 * The body is kept as typed, because parsing JSON would round large numbers.
 * @param {Record<string, string>} form
 * @param {AdminRecord} record Fills in the placeholders.
 * @throws If the headers or the JSON are malformed, or a placeholder has no value.
 */
export function draft(form, record) {
  /** @type {(text: string, escape: (value: string) => string) => string} */
  const fill = (text, escape) =>
    text.replace(/\{\{([^{}]+)\}\}/g, (placeholder, name) => {
      const value = placeholders(record).get(name.trim());
      if (value == null)
        throw new Error(`Key ${record.key} has no exact value for ${placeholder}.`);
      return escape(value);
    });
  /** @type {ResponseView["headers"]} */
  const headers = form.headers
    .split("\n")
    .filter((line) => line.trim())
    .map((line) => {
      const [, name, value] = /^([^:]+):(.*)$/.exec(line.trim()) ?? [];
      if (!name) throw new Error(`Write the header "${line}" as "Name: value".`);
      return [name.trim().toLowerCase(), fill(value.trim(), encodeURIComponent)];
    });
  const isJson = headers.some(
    ([name, value]) => name === "content-type" && /[/+]json\b/i.test(value),
  );
  const body = fill(
    form.body,
    isJson ? (value) => JSON.stringify(value).slice(1, -1) : encodeURIComponent,
  );
  const status = Number(form.status);
  if (isJson && status !== 204) {
    try {
      JSON.parse(body);
    } catch {
      throw new Error("The body is not valid JSON. Correct it, or change the Content-Type.");
    }
  }
  return { status, headers, body };
}

/** @type {(response: ReturnType<typeof draft>) => ResponseView} */
export function encode({ status, headers, body }) {
  const bytes = Array.from(new TextEncoder().encode(body), (byte) => String.fromCharCode(byte));
  return { status, headers, body_base64: btoa(bytes.join("")) };
}

/** @param {ResponseView} response */
export function httpText({ status, headers, body_base64 }) {
  const head = [`HTTP ${status}`, ...headers.map((header) => header.join(": "))].join("\n");
  if (body_base64 == null) return `${head}\n\n(the body is not stored)`;
  const bytes = Uint8Array.from(atob(body_base64), (c) => c.charCodeAt(0));
  try {
    return `${head}\n\n${new TextDecoder("utf-8", { fatal: true }).decode(bytes)}`;
  } catch {
    return `${head}\n\n(${bytes.length} bytes of binary data)`;
  }
}
