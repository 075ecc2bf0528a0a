name: Bug report
description: Quorate misbehaves, or differs from etcd in a way that is not documented.
labels: [bug]
body:
  - type: markdown
    attributes:
      value: >
        Report a vulnerability privately instead, as SECURITY.md describes. If your cluster is down,
        start with `etcdctl status`, which names the runbook to follow.
  - type: textarea
    id: problem
    attributes:
      label: What happened, and what did you expect?
      description: Include the steps that reproduce it. If etcd behaves differently, name its version.
    validations:
      required: true
  - type: textarea
    id: status
    attributes:
      label: Output of etcdctl status
      description: >
        Run Quorate's `etcdctl status` with your usual endpoints and credentials, during the problem
        if you can. If it fails, paste the error. The output can contain addresses, user names and
        key prefixes, so remove what is confidential.
      render: text
    validations:
      required: true
  - type: textarea
    id: setup
    attributes:
      label: Version and setup
      description: >
        The output of `etcd --version`, how you installed Quorate, the members' flags, and the
        clients, such as Kubernetes or Patroni. Say whether any member runs etcd.
    validations:
      required: true
  - type: textarea
    id: logs
    attributes:
      label: Logs
      description: The members' logs from shortly before the problem.
      render: text
