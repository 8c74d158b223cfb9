// Package monitor follows a node for those who run it: it fills in the metrics from what the parts
// count, keeps the course of a few figures, and finds out what somebody should look at. It changes
// nothing, and no message waits for it.
package monitor
