/**
 * Reads a request for its claim, without changing what handlers see. A serverless adapter builds
 * its request by hand, so that may lack raw headers, a real socket and a buffered body.
 */

import type { Request } from "express";

import { BODY_MAX, type HeaderLines, lines, type Message } from "./buffering.js";

const DID_READ = "readableDidRead";

/** Returns the headers as they were received. */
export function headersOf(req: Request): HeaderLines {
  const raw = (req.rawHeaders ?? []) as (string | string[] | number | undefined)[];
  const received = raw.flatMap((name, i) => (i % 2 ? [] : lines({ [String(name)]: raw[i + 1] })));
  const headers = received.length ? received : lines(req.headers);
  return headers.map(([name, value]) => [name, asReceived(value)]);
}

/** Node.js has one character for each byte, whereas an adapter has decoded them as UTF-8. */
export function asReceived(text: string): string {
  return /[\u0100-\uffff]/.test(text) ? Buffer.from(text).toString("latin1") : text;
}

/** An adapter's stand-in for a socket may never be readable, but it does not end either. */
export function hasClientLeft({ socket }: Request): boolean {
  return !socket.readable && Boolean(socket.destroyed || socket.readableEnded || socket.errored);
}

/**
 * An adapter may declare its request unreadable as soon as the first middleware waits, and a body
 * parser then skips it. The returned function calls `next` as if the claim had not waited.
 */
export function keepingReadable(req: Request, next: () => void): () => void {
  const wasReadable = req.readable;
  return () => {
    if (!wasReadable || req.readable || req.destroyed || req.readableEnded) return next();
    req.readable = true;
    try {
      next();
    } finally {
      // Express would otherwise wait on the adapter's socket, which has no events.
      req.readable = false;
    }
  };
}

/** Reads the request body and puts it back for the next reader. */
export async function peekRequest(req: Request, headers: HeaderLines): Promise<Message> {
  const length = Number(req.headers["content-length"]);
  if (!req.headers["transfer-encoding"] && !length) {
    return { headers, body: rawBody(req) ?? Buffer.alloc(0) };
  }
  if (req.readableDidRead || req.readableEnded || Object.hasOwn(req, DID_READ)) {
    const decoded = headers.filter(([name]) => name.toLowerCase() !== "content-encoding");
    return { headers: decoded, body: parsedBody(req) };
  }

  const streamed = await peekStream(req);
  if (streamed.length) return { headers, body: streamed };
  const raw = rawBody(req);
  if (raw || !length) return { headers, body: raw ?? streamed };

  // An adapter's stream is complete from the start, but fills only when it is asked to.
  req.read(0);
  const body = await peekStream(req);
  if (body.length) return { headers, body };
  throw new TypeError("the host has withheld the request body; put its bytes in req.rawBody");
}

async function peekStream(req: Request): Promise<Buffer> {
  const chunks: Buffer[] = [];
  for (let bytes = 0; bytes <= BODY_MAX && (req.readableLength || !req.complete);) {
    if (req.destroyed) throw Object.assign(new Error("request aborted"), { status: 400 });
    if (req.readableLength) {
      bytes += req.readableLength;
      chunks.push(req.read(req.readableLength) as Buffer);
    } else {
      await readableOrClosed(req);
    }
  }
  const body = Buffer.concat(chunks);
  if (body.length) putBack(req, body);
  return body;
}

/** Next.js and Hono refuse a stream that has been read, so it says no until its next reader. */
function putBack(req: Request, body: Buffer): void {
  Object.defineProperty(req, DID_READ, { configurable: true, value: false });
  const emit = req.emit.bind(req);
  req.emit = (event: string | symbol, ...args: unknown[]): boolean => {
    if (event === "data") Reflect.deleteProperty(req, DID_READ);
    return emit(event, ...args);
  };
  req.unshift(body);
}

function readableOrClosed(req: Request): Promise<void> {
  return new Promise((resolve) => {
    const done = (): void => {
      req.off("readable", done).off("close", done);
      // The stream notices that the listener is gone on the next tick.
      process.nextTick(resolve);
    };
    req.on("readable", done).on("close", done);
  });
}

/** Recovers a body that a parser has consumed, unless parts of it could be missing. */
function parsedBody(req: Request): Buffer {
  const body: unknown = req.body;
  if (Buffer.isBuffer(body)) return body;
  if (body !== undefined && req.is(["json", "+json"])) return Buffer.from(JSON.stringify(body));
  if (typeof body === "string") return Buffer.from(body);

  // This comes last, because live fingerprints and natural keys were made from the forms above.
  const raw = rawBody(req);
  if (raw) return raw;
  throw new TypeError("the request body was already read; mount idempotency() before body parsers");
}

/** The bytes that the host has read, in the places where adapters, NestJS and Firebase put them. */
function rawBody(req: Request): Buffer | undefined {
  const { rawBody: kept, body } = req as { rawBody?: unknown; body?: unknown };
  const candidates = [typeof kept === "string" ? Buffer.from(kept) : kept, body];
  return candidates.find((bytes): bytes is Buffer => Buffer.isBuffer(bytes) && bytes.length > 0);
}
