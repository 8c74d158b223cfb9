// Package wire is a low-level MQTT client for tests. It writes exact bytes and reads whole packets,
// over TCP and WebSocket.
//
// It shares no code with package mqtt or the server. As an independent implementation of both
// specifications, it exposes codec bugs that would cancel out if both sides used the same codec. It
// is not optimized. Every read has a deadline, and every failure ends the test with a transcript of
// the packets sent and received on the connection.
package wire
