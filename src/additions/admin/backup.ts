// Admin.Backup: takes a managed backup on request, and streams its progress.

import type { ServiceContext } from "../../api/common/context.ts";
import { sendStreamMessage } from "../../api/common/send.ts";
import { attempt, race, sleep, type Task, type TaskScope } from "../../io/task.ts";
import { Errors } from "../../wire/errors.ts";
import {
  type BackupResponseInit,
  sizeBackupResponse,
  writeBackupResponse,
} from "../../wire/generated/messages/quorate.ts";
import { Paths } from "../../wire/generated/services.ts";
import type { Method, StreamCall } from "../../wire/rpc.ts";
import { Code, RpcError } from "../../wire/status.ts";
import type { Backups } from "../backup/backups.ts";

type BackupTaker = Pick<Backups, "takeNow" | "progress">;

interface BackupDeps extends ServiceContext {
  /** Undefined if automatic backups are off. */
  readonly backups: BackupTaker | undefined;
  readonly tasks: TaskScope;
}

const PROGRESS_INTERVAL_MS = 500;
/** Every waiting call costs a timer and a message per interval. */
const MAX_WAITING_CALLS = 16;

const BACKUPS_DISABLED = new RpcError(
  Code.FailedPrecondition,
  'etcdserver: this member has no --backup-dir; set it, or use "etcdctl snapshot save"',
);

const encoder = { size: sizeBackupResponse, write: writeBackupResponse };

export function backupMethod({ backups, tasks, clock, headers }: BackupDeps): [string, Method] {
  let waitingCount = 0;

  function send(call: StreamCall, response: BackupResponseInit): void {
    sendStreamMessage(call, encoder, { ...response, header: headers.encode() });
  }

  function* sendProgress(call: StreamCall, taker: BackupTaker): Task<never> {
    for (;;) {
      yield* sleep(clock, PROGRESS_INTERVAL_MS);
      if (call.queuedBytes === 0) send(call, taker.progress);
    }
  }

  function* serve(call: StreamCall, taker: BackupTaker): Task {
    waitingCount++;
    try {
      const result = yield* attempt(race([taker.takeNow(), sendProgress(call, taker)]));
      if (result instanceof Error) {
        call.fail(new RpcError(Code.Aborted, `etcdserver: backup failed: ${result.message}`));
      } else {
        send(call, { step: "done", ...result });
        call.end();
      }
    } finally {
      waitingCount--;
      if (tasks.isCanceled) call.fail(Errors.Stopped);
    }
  }

  const method: Method = {
    kind: "server-stream",
    handle(call) {
      if (tasks.isCanceled) call.fail(Errors.Stopped);
      else if (backups === undefined) call.fail(BACKUPS_DISABLED);
      else if (waitingCount >= MAX_WAITING_CALLS) call.fail(Errors.RequestTooManyRequests);
      else {
        const task = tasks.spawn("backup request", serve(call, backups));
        return { onCancel: () => task.cancel() };
      }
      return { onCancel() {} };
    },
  };
  return [Paths.Admin.Backup, method];
}
