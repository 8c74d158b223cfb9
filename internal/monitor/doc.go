// Package monitor watches a node for its operators: it fills in the metrics from what the parts
// count, keeps time series of a few figures, and raises alarms. It changes nothing, and no message
// waits for it.
package monitor
