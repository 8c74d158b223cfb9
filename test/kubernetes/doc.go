// Package kubernetes installs the Helm chart in a local three-node Kubernetes cluster and performs
// common operator tasks under load. The script named machine in this directory starts the cluster.
package kubernetes
