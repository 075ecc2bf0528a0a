module quorate.test/kubernetes

go 1.27.0

require k8s.io/apiserver v0.38.0
