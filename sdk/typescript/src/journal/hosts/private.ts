/**
 * Reports that another library has changed a private part on which a host relies.
 * sdk/docs/libraries.md lists those parts.
 */

import { warn } from "../core/errors.js";

export function warnOfChange(part: string, consequence: string): void {
  warn(`oncegate does not support this version of ${part}; ${consequence}`);
}
