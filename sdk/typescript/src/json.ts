/** JSON types and encodings. */

export type Json = null | boolean | number | string | readonly Json[] | JsonObject;
type JsonObject = { readonly [name: string]: Json | undefined };

// eslint-disable-next-line @typescript-eslint/no-unsafe-function-type -- it includes classes
type Omitted = undefined | symbol | Function;
type Opaque = ReadonlyMap<unknown, unknown> | ReadonlySet<unknown> | RegExp | ArrayBuffer;

/**
 * A result of type `T` after a trip through JSON: a `Date` is a string, and an instance has no
 * methods. Only a journal's steps can return a `bigint`.
 */
export type Jsonified<T> = unknown extends T
  ? T
  : T extends Json
    ? T
    : T extends Omitted
      ? null
      : T extends { toJSON(): infer Form }
        ? Jsonified<Form>
        : T extends bigint
          ? T
          : T extends Opaque
            ? Record<never, never>
            : T extends readonly unknown[]
              ? { [I in keyof T]: Jsonified<T[I]> }
              : T extends ArrayBufferView
                ? Record<number, number>
                : T extends object
                  ? Members<T>
                  : T;

type Members<T> = {
  [K in keyof T as IsOmitted<T[K]> extends true ? never : Exclude<K, symbol>]: Member<T[K]>;
};
type IsOmitted<T> = unknown extends T ? false : [T] extends [Omitted] ? true : false;
type Member<T> = unknown extends T ? T : T extends Omitted ? undefined : Jsonified<T>;

/** The value as it is read back from JSON. Throws if it has no JSON form. */
export function jsonForm(value: unknown): unknown {
  return JSON.parse(JSON.stringify(value ?? null));
}

export function toBase64(text: string): string {
  return btoa(Array.from(new TextEncoder().encode(text), (it) => String.fromCharCode(it)).join(""));
}

export function fromBase64(base64: string): string {
  return new TextDecoder().decode(Uint8Array.from(atob(base64), (char) => char.charCodeAt(0)));
}
