// Package check verifies recorded histories of durable queues: the messages that producers sent and
// the responses they received, the contents of the log, and the deliveries to consumers. A test
// records events from any number of goroutines and calls Done at the end to get the violations.
//
// For a LogChecker, call Sent before each PUBLISH and Acknowledged or Refused after the response. A
// message without a response has an unknown outcome. At the end, call Stored for every message of
// every partition, in offset order. The checker verifies that:
//
//   - every acknowledged message is stored exactly once, at the acknowledged position;
//   - no rejected or unsent message is stored;
//   - a message with an unknown outcome is stored at most once;
//   - each producer's messages are stored in order.
//
// For a DeliveryChecker, call Published after each acknowledgement and Delivered before the
// consumer responds. Call Ended before the response is sent, or when a delivery ends without one.
// Call DeadLetter for each message in the dead-letter queue, and Failover and Dropped when those
// events occur. The checker verifies that:
//
//   - every group received every message, unless it was dead-lettered or dropped by retention;
//   - no message was redelivered without a cause, or more often than allowed;
//   - key ordering held.
//
// CompareReplicas verifies that two replicas hold the same messages at the same offsets.
//
// All checks take time and memory linear in the length of the history. Each rule is tested by
// injecting a bug that violates it, which shows that the checker can detect the violation.
package check
