// A data directory belongs to one member on one host. Copies of a directory, such as clones of a
// disk image, would otherwise run under one member ID, vote twice, or each lead a cluster.
//
// With --auto-join, member/quorate-owner records the name and the peer URLs that the directory was
// last started with, as NAME=URL[,URL…]. A member may start if its flags match that file or its
// record in the membership. The second case covers directories that were created without
// --auto-join, and changes made with "etcdctl member update". It also covers a member that has
// moved to a new address, if the host name in its record has moved with it.

import { shellWord } from "../../base/printable.ts";
import type { Disk } from "../../io/io.ts";
import { idText, type MemberRecord } from "../../state/members.ts";
import { type DataDirOptions, localRecordsOf } from "../../storage/data-dir.ts";
import { Records } from "../../storage/local-record-table.ts";
import type { LocalRecords } from "../../storage/local-records.ts";

type Owner = Pick<MemberRecord, "name" | "peerUrls">;

/** This member's flags. `aliasUrls` are other URLs that are known to lead to it. */
type Self = Owner & { readonly aliasUrls?: readonly string[] | undefined };

export class Ownership {
  readonly #records: LocalRecords;
  readonly #dataDir: string;
  readonly #self: Self;

  constructor(disk: Disk, options: DataDirOptions, self: Self) {
    this.#records = localRecordsOf(disk, options);
    this.#dataDir = options.dataDir;
    this.#self = self;
  }

  /** True if the file names this member. */
  get isRecorded(): boolean {
    return this.#records.read(Records.owner) === ownerText(this.#self);
  }

  record(): void {
    this.#records.write(Records.owner, ownerText(this.#self));
  }

  /**
   * Says what confirms this member as the owner. `listed` is the record of the directory's member
   * ID in the membership, if there is one yet.
   */
  confirmedBy(listed: MemberRecord | undefined): "unchanged" | "membership" | "nothing" {
    if (this.isRecorded || this.#owner(listed) === undefined) return "unchanged";
    const { name, peerUrls, aliasUrls = peerUrls } = this.#self;
    const accepted = [peerUrls, aliasUrls].map((urls) => ownerText({ name, peerUrls: urls }));
    return listed && accepted.includes(this.#listedOwner(listed)) ? "membership" : "nothing";
  }

  #owner(listed: MemberRecord | undefined): string | undefined {
    return this.#records.read(Records.owner) ?? (listed && this.#listedOwner(listed));
  }

  /** A member has no name until it has started for the first time. */
  #listedOwner(listed: MemberRecord): string {
    return ownerText({ ...listed, name: listed.name || this.#self.name });
  }

  /** Returns the error that explains how to change the owner. */
  refusal(listed: MemberRecord | undefined): Error {
    const { peerUrls } = this.#self;
    const [owner, self] = [this.#owner(listed), ownerText(this.#self)];
    const id = listed === undefined ? "ID" : idText(listed.id);
    return new Error(
      `${this.#dataDir} belongs to the member ${owner}, but --name and ` +
        `--initial-advertise-peer-urls specify ${self}; if the directory is a copy, for example ` +
        "from a disk image, remove it so that this host joins as a new member; to rename or move " +
        "the member, make sure that no other host runs it, run " +
        `"etcdctl member update ${id} --peer-urls=${shellWord(peerUrls.join(","))}" if its URLs have changed, and ` +
        `then run "echo ${shellWord(self)} > ${shellWord(this.#records.pathOf(Records.owner))}"`,
    );
  }
}

function ownerText({ name, peerUrls }: Owner): string {
  return `${name}=${peerUrls.toSorted()}`;
}
