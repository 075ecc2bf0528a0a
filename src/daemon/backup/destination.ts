// Opens a backup destination: a directory or an S3 bucket, where files whose names end with ".age"
// are encrypted in the format of the `age` tool. This module has large dependencies, so import it
// only on demand.

import { readFileSync } from "node:fs";
import { Decrypter, Encrypter } from "age-encryption";
import { ENCRYPTED_SUFFIX, isS3Location } from "../../additions/backup/backup-store.ts";
import { fileText } from "../../cli/file-text.ts";
import { directoryFiles } from "./directory-files.ts";
import type { FileStore } from "./file-store.ts";
import { parseS3Location } from "./location.ts";

export interface DestinationOptions {
  /** A directory or an S3 URL (location.ts). */
  readonly location: string;
  /** The public keys to encrypt to. */
  readonly recipients?: readonly string[] | undefined;
  /** Files with the private keys to decrypt with, as written by `age-keygen`. */
  readonly identityFiles?: readonly string[] | undefined;
  /** Default: true. A member turns this off, because it retries and reports failures itself. */
  readonly retriesListings?: boolean;
}

/** @throws Error if the location or a key is invalid */
export async function openDestination(options: DestinationOptions): Promise<FileStore> {
  const { location, recipients = [], identityFiles = [] } = options;
  const encrypter = new Encrypter();
  for (const recipient of recipients) encrypter.addRecipient(recipient);
  const decrypter = new Decrypter();
  for (const path of identityFiles) addIdentities(decrypter, path);
  const files = isS3Location(location)
    ? (await import("./s3-files.ts")).s3Files(parseS3Location(location), options)
    : directoryFiles(location);
  return {
    ...files,
    async *read(path) {
      if (!path.endsWith(ENCRYPTED_SUFFIX)) yield* files.read(path);
      else if (identityFiles.length > 0)
        yield* await decrypter.decrypt(ReadableStream.from(files.read(path)));
      else throw new Error("the file is encrypted; set --age-identity");
    },
    async write(path, content) {
      const isEncrypted = path.endsWith(ENCRYPTED_SUFFIX);
      await files.write(
        path,
        isEncrypted ? await encrypter.encrypt(ReadableStream.from(content)) : content,
      );
    },
  };
}

function addIdentities(decrypter: Decrypter, path: string): void {
  const lines = fileText(readFileSync(path))
    .split("\n")
    .map((line) => line.trim());
  try {
    for (const line of lines) if (line !== "" && !line.startsWith("#")) decrypter.addIdentity(line);
  } catch {
    // Do not pass on the library's error message, because it may quote the private key.
    throw new Error(`${path} is not an age identity file: expected lines with AGE-SECRET-KEY-1…`);
  }
}
