// A user with its encoded record. A user never changes: each method returns a new one.

import { bytesOf, byteText } from "../../base/byte-text.ts";
import { crc32c } from "../../base/crc32c.ts";
import { partitionPoint } from "../../base/lists.ts";
import {
  decodeUser,
  encodeUser,
  type User as StoredUser,
} from "../../wire/generated/messages/auth.ts";
import { sizeDelimited } from "../../wire/protobuf/writer.ts";
import { type Splice, spliceField } from "./splice-field.ts";

/** The field number of `User.roles`. */
const ROLES_FIELD = 3;

export class User {
  /** What the bucket stores. */
  readonly record: Uint8Array;
  /** In byte order. */
  readonly roles: readonly string[];
  readonly options: StoredUser["options"];
  /** The lengths of the record's first two fields. */
  readonly #nameBytes: number;
  readonly #passwordBytes: number;

  /** The result holds no views into `stored`. */
  static of(stored: StoredUser): User {
    const { name, password, roles, options } = stored;
    return new User(encodeUser(stored), roles.map(byteText), options, name.length, password.length);
  }

  private constructor(
    record: Uint8Array,
    roles: readonly string[],
    options: StoredUser["options"],
    nameBytes: number,
    passwordBytes: number,
  ) {
    this.record = record;
    this.roles = roles;
    this.options = options;
    this.#nameBytes = nameBytes;
    this.#passwordBytes = passwordBytes;
  }

  get name(): Uint8Array {
    const end = fieldBytes(this.#nameBytes);
    return this.record.subarray(end - this.#nameBytes, end);
  }

  /** The bcrypt hash. */
  get password(): Uint8Array {
    const end = this.#rolesStart;
    return this.record.subarray(end - this.#passwordBytes, end);
  }

  get #rolesStart(): number {
    return fieldBytes(this.#nameBytes) + fieldBytes(this.#passwordBytes);
  }

  /**
   * Covers the fields `name` and `roles`. It omits the password, which each member of etcd 3.4
   * hashed with its own salt.
   */
  get checksum(): number {
    const { record, options } = this;
    // The field `options` is a tag and a length, followed by two bytes if its only flag is set.
    const optionsBytes = options === undefined ? 0 : 2 + (options.noPassword ? 2 : 0);
    const ofName = crc32c(record, 0, fieldBytes(this.#nameBytes));
    return crc32c(record, this.#rolesStart, record.length - optionsBytes, ofName);
  }

  withPassword(password: Uint8Array): User {
    return User.of({ ...decodeUser(this.record), password });
  }

  /** The user must not have the role. */
  withRole(role: string): User {
    const inserted = bytesOf(role);
    const isBefore = (other: string): boolean => Buffer.compare(bytesOf(other), inserted) < 0;
    const index = partitionPoint(this.roles, isBefore);
    return this.#withRoles(this.roles.toSpliced(index, 0, role), {
      index,
      deleteCount: 0,
      inserted,
    });
  }

  /** The user must have the role. */
  withoutRole(role: string): User {
    const index = this.roles.indexOf(role);
    const changed = this.#withRoles(this.roles.toSpliced(index, 1), { index, deleteCount: 1 });
    // etcd does not write a role twice, but a copy that remained would still grant access.
    return changed.roles.includes(role, index) ? changed.withoutRole(role) : changed;
  }

  #withRoles(roles: readonly string[], splice: Splice): User {
    const record = spliceField(this.record, ROLES_FIELD, splice);
    return new User(record, roles, this.options, this.#nameBytes, this.#passwordBytes);
  }
}

/** Returns the encoded size of a bytes field, which is omitted if it is empty. */
function fieldBytes(length: number): number {
  return length === 0 ? 0 : 1 + sizeDelimited(length);
}
