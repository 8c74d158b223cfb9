// Package monitor observes a running node. It fills in metrics from the counters of the node's
// components, keeps time series of the main metrics, and raises alarms. It only reads state and is
// not on the message path.
package monitor
