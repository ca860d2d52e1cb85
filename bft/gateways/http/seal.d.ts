/** What the service stores. All values are in base64, and `boxes` has one for each reader. */
export interface Sealed {
  commitment: string;
  boxes: Record<string, string>;
}

/** Contains the value in plain text, so keep it secret until you reveal the value. */
export interface Opening {
  salt: string;
  json: string;
}

/**
 * Seal a value for some members. Both results can be passed to the gateway as arguments.
 *
 * Rejects with a TypeError if the place or a key is unusable, and with a RangeError if the value exceeds 4 KiB as JSON.
 *
 * @param name The name of the service's `Seal`.
 * @param value The value, with decimals, times and UUIDs as strings. Its type is not checked until it is opened.
 * @param place The strings and integers that the service passes to `reveal`.
 * @param readers Each member's public key in base64, as the query `key` returns it.
 */
export function seal(
  name: string,
  value: NonNullable<unknown> | null,
  place: readonly (string | number)[],
  readers: Readonly<Record<string, string>>,
): Promise<{ sealed: Sealed; opening: Opening }>;
