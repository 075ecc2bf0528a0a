module quorate.test/kubernetes

go 1.26.0

require k8s.io/apiserver v0.37.3
