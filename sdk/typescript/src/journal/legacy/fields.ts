/** Copies the fields of an error that can be stored. */

import { FinalError } from "../../errors.js";
import { classesOf } from "../../failures.js";
import { isResponseBody, type Redaction, withoutHeaders } from "../../redaction.js";
import { sizeOf } from "../core/final.js";
import { decode, encode, isObject, orNothing } from "../core/values.js";
import { REQUEST } from "../hosts/http-clients.js";

const MAX_DEPTH = 10;

type Fields = Record<string, unknown>;

interface Place {
  /** The error's field that contains the value. */
  field?: string;
  parents: object[];
  isInBody?: boolean;
}

export class FieldCopier {
  /** The error's fields that have lost data, other than by redaction. */
  readonly lost = new Set<string>();

  constructor(private readonly redaction: Redaction) {}

  copy(error: object): Fields {
    const fields = this.#fieldsOf(error, { parents: [] });
    if (!(error instanceof FinalError)) return fields;

    // The application has chosen this data, so it is stored as it is.
    const data = orNothing(() => decode(encode(error.data)));
    if (data === undefined) this.lost.add("data");
    return { ...fields, data: data ?? null };
  }

  /** Drops the largest fields until the rest fit. */
  fit(fields: Fields, bytes: number): Fields {
    const sized = Object.entries(fields).map((entry) => ({ entry, size: sizeOf(entry) }));
    const kept: [string, unknown][] = [];
    for (const { entry, size } of sized.sort((a, b) => a.size - b.size)) {
      bytes -= size;
      if (bytes >= 0) kept.push(entry);
      else this.lost.add(entry[0]);
    }
    return Object.fromEntries(kept);
  }

  /** Includes the values of getters, which may read private fields that a rebuilt error lacks. */
  #fieldsOf(value: object, place: Place): Fields {
    const owners = [value, ...classesOf(value).map((kind) => kind.prototype as object)];
    const names = new Set(owners.flatMap((owner) => Object.getOwnPropertyNames(owner)));
    const entries = [...names].flatMap((name) => {
      const data = orNothing(() => this.#fieldOf(value, name, place));
      return data === undefined ? [] : [[name, data] as const];
    });
    return Object.fromEntries(entries);
  }

  #fieldOf(owner: object, name: string, place: Place): unknown {
    // `copy` takes this data whole.
    if (name === "data" && owner instanceof FinalError && !place.parents.length) return undefined;

    const value: unknown = Reflect.get(owner, name);
    const inner = { field: place.field ?? name, parents: [...place.parents, owner] };
    // A parsed body has no instances, so a library has added any that are there.
    if (place.isInBody && !classesOf(owner).length) {
      return this.#dataOf(value, { ...inner, isInBody: true });
    }
    if (isResponseBody(owner, name)) {
      return withoutHeaders(this.#dataOf(value, { ...inner, isInBody: true }));
    }

    const isRequest = REQUEST.test(name) && (isObject(value) || /raw/i.test(name));
    if (isRequest || name === "stack" || this.redaction.removes(name, value)) return undefined;
    return this.#dataOf(value, inner);
  }

  /** Keeps data and nested errors. Other instances may be clients, which hold credentials. */
  #dataOf(value: unknown, place: Place & { field: string }): unknown {
    if (!isObject(value)) return ["function", "symbol"].includes(typeof value) ? undefined : value;
    if (place.parents.includes(value)) return undefined;
    if (place.parents.length > MAX_DEPTH) return void this.lost.add(place.field);

    if (Array.isArray(value)) {
      const inner = { ...place, parents: [...place.parents, value] };
      const items = place.isInBody ? value : value.map((item) => this.redaction.redactPair(item));
      return items.map((item) => this.#dataOf(item, inner));
    }
    const classes = classesOf(value);
    if (!classes.length || classes.some((kind) => kind.name.endsWith("Error"))) {
      return this.#fieldsOf(value, place);
    }

    // Dates and decimals become text.
    const form = (value as { toJSON?(): unknown }).toJSON?.();
    return form === undefined || isObject(form) ? void this.lost.add(place.field) : form;
  }
}
