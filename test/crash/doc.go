// Package crash repeatedly kills a node under load and checks the recovered state. It contains only
// tests.
//
// The workload consists of producers and consumers on durable queues of every kind (trial_test.go),
// and of durable sessions with queued messages and retained messages (session_test.go). Every
// publish, acknowledgement and delivery is recorded, and test/crash/check verifies
// these invariants:
//   - An acknowledged message is stored exactly once, at the position that the acknowledgement
//     reported, and in the order in which its producer sent it.
//   - No message is stored that was not sent.
//   - An unacknowledged message is stored at most once.
//   - Each consumer group receives every message that was not dead-lettered.
//   - No message is redelivered without a reason.
//
// # When a settled message may be redelivered
//
// A consumer settles a message with a PUBACK. The broker does not respond to a PUBACK, so the
// client is not notified when the settlement reaches the disk. A crash before that point causes a
// redelivery. The client can, however, infer that a settlement is on disk (settled_test.go). Once
// the broker has answered two pings on the consumer's connection, it has either started to store
// the settlement or will do so when the write in progress completes. The test then waits until two
// more publishes to the same partition, sent one after the other, are acknowledged. By then the
// settlement is stored too, because a partition's log is written in order. From then on the message
// must not be redelivered.
//
// # Power loss
//
// power_test.go runs a complete node in the test process on simulated disks, one for the log and
// one for the session state. Both lose power during a chosen write of the workload, and the node
// restarts from the data that was synced. A normal test run tries a few writes;
// make test-long NAME=powerloss tries all of them.
//
// # Full disk
//
// full_linux_test.go runs a node on a small dedicated file system and fills it with an unrelated
// file.
package crash
