// Package queues tests the guarantees of docs/messaging/queues.md with clients on real sockets,
// for MQTT 3.1.1 and 5.0 and across restarts.
package queues
