/**
 * The default --etcd-prefix of kube-apiserver. Advice about keys under it differs, because that
 * server is the only client, and compacts the history every five minutes.
 */
export const KUBERNETES_PREFIX = "/registry/";
