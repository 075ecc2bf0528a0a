// The steps that run etcdctl's and etcdutl's commands, each in a form whose cost grows with the
// data if it has one. Commands that a runbook runs are not repeated here.

import { on, restartWith, type Step } from "./step.ts";

/** etcd also needs more than the default 5 seconds for a request that processes a gigabyte. */
const LONG = "--command-timeout 5m";
const HAS_FIXTURE_HASH = 'has "^$hash, $revision, $compactRevision$"';

export const COMMAND_STEPS: readonly Step[] = [
  {
    name: "etcdutl",
    kind: "offline",
    actions: [
      on(
        "n4",
        `{ etcdutl version; etcdutl help; etcdutl completion bash; } > /dev/null
        cp -a "$dataDir" copy
        etcdutl doctor copy
        etcdutl snapshot status copy/member/snap/db -w json | has "totalKey.:$((keyCount + 1)),"
        etcdutl defrag --data-dir copy
        size=$(etcdutl snapshot status copy/member/snap/db -w fields | field Size)
        (( \${size:?} < sizeBytes - freeBytes / 2 ))
        etcdutl migrate --data-dir copy --target-version 3.6 --force
        etcdutl migrate --data-dir copy --target-version 3.7
        etcdutl hashkv copy/member/snap/db | ${HAS_FIXTURE_HASH}
        etcdutl doctor copy
        rm -r copy`,
      ),
    ],
  },
  {
    name: "recover-memory",
    kind: "offline",
    actions: [
      // An idle member has 280 MB of private memory for the fixture, and a recovery must fit in
      // that. VmHWM would add the executable's pages, which the kernel evicts as it sees fit.
      on(
        "n4",
        `cp -a "$dataDir" copy
        dd if=/dev/zero of=copy/member/snap/db bs=4k count=2 conv=notrunc
        etcdutl recover --data-dir copy --yes 2> copy/report &
        peakKb=0
        while line=$(grep RssAnon /proc/$!/status); do
          kb=\${line//[^0-9]/}
          peakKb=$((kb > peakKb ? kb : peakKb))
          sleep 0.1
        done
        wait $!
        has "No loss was found" < copy/report
        echo "peak: $peakKb kB" >&2
        (( 0 < peakKb && peakKb < 280000 ))
        rm -r copy`,
      ),
    ],
  },
  {
    name: "etcdctl-get",
    actions: [
      on(
        "n1",
        `etcdctl get --prefix /registry/ --count-only -w fields | has "Count. : $((keyCount * 8 / 10))$"
        etcdctl get --prefix /registry/ --keys-only ${LONG} | grep -c . | has "^$((keyCount * 8 / 10))$"
        etcdctl get --prefix / --rev $revision --stream ${LONG} | wc -l | has "^$((2 * keyCount + 2))$"
        etcdctl get --prefix / --rev $compactRevision -w json ${LONG} | tail -c 30 | has "count.:$keyCount}"
        etcdctl get --prefix /registry/pods/ -w fields ${LONG} | grep -c '^"Lease" : [1-9]' | has "^$leaseCount$"
        etcdctl get --prefix / --sort-by VERSION --order DESCEND --limit 1 ${LONG} | has ^/hot
        etcdctl get --prefix /registry/ --sort-by VALUE --limit 10 ${LONG} | wc -l | has ^20$`,
      ),
    ],
  },
  {
    name: "etcdctl-inspect",
    actions: [
      on(
        "n1",
        `{ etcdctl version; etcdctl help; etcdctl options; etcdctl completion bash; etcdctl runbook; } > /dev/null
        etcdctl auto-maintenance
        etcdctl ls /registry/pods/ | grep -c ns- | has ^499$
        etcdctl du --depth 0 | has pods/
        etcdctl history /shop/ns-0/object-0 | grep -ciE 'put|create|update' | has ^2$
        etcdctl history /hot | grep -ciE 'put|create|update' | has ^100$
        etcdctl watch --prefix / --rev $((compactRevision + 1)) -w json > events &
        until grep -q "mod_revision.:$revision," events; do kill -0 $!; sleep 1; done
        rm events`,
      ),
    ],
  },
  {
    // An operator runs these during an incident, so each must work with the default timeout.
    name: "etcdctl-incident",
    actions: [
      on(
        "n1",
        `etcdctl lease inspect | has /registry/pods/
        etcdctl history --prefix /registry/ | has to-revision
        etcdctl history --prefix / --deletes | has /events/
        etcdctl history --prefix / --deleted-keys | has /events/
        etcdctl top | has 'WATCH LAG'`,
      ),
    ],
  },
  {
    name: "etcdctl-write",
    actions: [
      on(
        "n1",
        `etcdctl lease list | has "^found $leaseCount leases"
        etcdctl lease timetolive 1 --keys | has /registry/pods/
        etcdctl lease keep-alive 1 --once | has keepalived
        lease=$(etcdctl lease grant 600 | cut -d' ' -f2)
        etcdctl put /leased 1 --lease $lease
        etcdctl lease revoke $lease
        printf '%s\\n' 'version("/leased") = "0"' '' 'put /txn 1' 'get --prefix /shop/' '' '' |
          etcdctl txn ${LONG} | grep -c ^/shop/ | has "^$((keyCount / 10))$"
        etcdctl lock /lock echo held | has held
        etcdctl elect /election winner > elected &
        until grep -q winner elected; do kill -0 $!; sleep 1; done
        etcdctl quota set /registry/ 1M --yes
        etcdctl quota list | has /registry/
        (! etcdctl put /registry/more 1 2>&1) | has exceeded
        etcdctl quota remove /registry/`,
      ),
    ],
  },
  {
    name: "etcdctl-auth",
    actions: [
      on(
        "n1",
        `etcdctl user add reader:old
        etcdctl user passwd reader --interactive=false <<< new
        etcdctl role add reader
        etcdctl role grant-permission reader read /registry/ --prefix
        etcdctl user grant-role reader reader
        etcdctl get --user reader:new --prefix /registry/ --limit 1 | has ^/registry/
        etcdctl auth can reader get /registry/ --prefix
        etcdctl user get reader --detail | has /registry/
        etcdctl role get tenant-1 | has /registry/
        etcdctl user list | has tenant-1
        etcdctl role list | has tenant-1
        etcdctl role revoke-permission reader /registry/ --prefix
        etcdctl user revoke-role reader reader
        etcdctl role delete reader
        etcdctl user delete reader
        etcdctl auth export > access.yaml
        has tenant-1 < access.yaml
        etcdctl apply -f access.yaml --prune | has '^No changes'
        etcdctl auth disable
        etcdctl auth status | has false
        etcdctl auth enable`,
      ),
    ],
  },
  {
    name: "etcdctl-check",
    actions: [
      // The verdict of `check perf` describes the host, so it may be either.
      on(
        "n1",
        `etcdctl check datascale | has ^PASS
        (etcdctl check perf || true) | has '^(PASS|FAIL)$'`,
      ),
    ],
  },
  {
    name: "etcdctl-make-mirror",
    actions: [
      on(
        "n4",
        `url=http://10.0.0.14:2379
        echo ETCD_{LISTEN,ADVERTISE}_CLIENT_URLS=$url ETCD_LISTEN_PEER_URLS=http://10.0.0.14:2380 \\
          ETCD_UNSAFE_NO_FSYNC=true > /etc/default/etcd
        systemctl start etcd`,
      ),
      on(
        "n1",
        `etcdctl make-mirror --prefix /shop/ns-1 http://10.0.0.14:2379 &
        list="etcdctl get --prefix /shop/ns-1"
        expected=$($list | cksum)
        until [ "$(ETCDCTL_ENDPOINTS=http://10.0.0.14:2379 $list | cksum)" = "$expected" ]; do
          kill -0 $!; command sleep 5
        done`,
      ),
      on("n4", "systemctl stop etcd"),
    ],
  },
  {
    name: "etcdctl-export",
    actions: [
      on(
        "n1",
        `etcdctl export /shop/ shop.jsonl
        only n1 etcdctl snapshot save saved.db
        etcdctl export /shop/ --snapshot saved.db | sed 1d | cmp - <(sed 1d shop.jsonl)
        etcdctl del --prefix /shop/ ${LONG}
        etcdctl import shop.jsonl | has Imported
        rm shop.jsonl saved.db`,
      ),
    ],
  },
  {
    name: "etcdctl-member",
    actions: [
      on(
        "n3",
        `etcdctl member update $(id_of n3) --peer-urls https://10.0.0.13:2380
        systemctl stop etcd; rm -r /var/lib/etcd/default
        etcdctl member replace n3 --yes > settings &
        until grep -q ^ETCD_INITIAL_CLUSTER_STATE= settings; do kill -0 $!; sleep 1; done
        grep ^ETCD_ settings >> /etc/default/etcd
        systemctl start etcd
        wait $!`,
      ),
    ],
  },
  {
    name: "etcdctl-backup",
    actions: [
      restartWith("n1", "ETCD_BACKUP_DIR=/var/backups/etcd", "ETCD_BACKUP_CONTINUOUS=true"),
      on(
        "n1",
        `before=$(only n1 etcdctl backup | grep -oP 'revision \\K\\d+')
        etcdctl del --prefix /shop/ --prev-kv ${LONG} | grep -c ^/shop/ | has "^$((keyCount / 10))$"
        etcdctl revert /shop/ --to-revision $before --backup-dir /var/backups/etcd --yes
        now > reverted
        archived() { etcdutl backup list /var/backups/etcd -w json | grep -oiP 'revision":\\K\\d+' | sort -n | tail -1; }
        until (( $(archived) >= $(cat reverted) )); do sleep 1; done`,
      ),
      restartWith("n1"),
      on(
        "n1",
        `etcdutl backup verify /var/backups/etcd
        etcdutl backup restore /var/backups/etcd --to-revision $(cat reverted) --output restored.db
        expected=$(only n1 etcdctl endpoint hashkv --rev $(cat reverted) ${LONG} | cut -d' ' -f2)
        etcdutl hashkv restored.db | has "^$expected"
        full=$(find /var/backups/etcd -name '*-t*.db*' | head -1)
        earlier=$(sed -E 's/[0-9]{8}T/20200101T/; s/-t[0-9a-f]+-i/-tabcdef012345-i/' <<< $full)
        ln $full $earlier
        etcdutl backup remove /var/backups/etcd --timeline abcdef012345 --yes
        [ -e $full ] && [ ! -e $earlier ] || false
        rm -r restored.db /var/backups/etcd/*`,
      ),
    ],
  },
  {
    name: "etcdctl-compaction",
    kind: "compacting",
    actions: [
      on(
        "n1",
        `etcdctl downgrade validate 3.6
        etcdctl downgrade enable 3.6
        etcdctl downgrade cancel
        etcdctl compaction $(now) --physical ${LONG}
        etcdctl defrag --cluster ${LONG}
        for size in $(etcdctl endpoint status -w fields | field DBSize); do
          (( size < sizeBytes - freeBytes / 2 ))
        done`,
      ),
    ],
  },
];
