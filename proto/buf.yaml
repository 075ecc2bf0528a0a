# `npm run lint` lints these files and checks them for breaking changes against baseline.binpb,
# which works without Git history. To accept the current definitions, run
#
#     npx buf build proto --exclude-source-info --output proto/baseline.binpb
version: v2
lint:
  use:
    - BASIC
  except:
    # All packages share one directory.
    - DIRECTORY_SAME_PACKAGE
    - PACKAGE_DIRECTORY_MATCH
  # These names come from etcd and must stay as they are.
  ignore_only:
    ENUM_VALUE_UPPER_SNAKE_CASE:
      - raft.proto
    FIELD_LOWER_SNAKE_CASE:
      - auth.proto
      - etcdserver.proto
      - lease.proto
      - membership.proto
      - raft.proto
      - raft_internal.proto
      - rpc.proto
    MESSAGE_PASCAL_CASE:
      - snap.proto
breaking:
  use:
    - PACKAGE
