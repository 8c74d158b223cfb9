// Package pubsub implements `millrace pub` and `millrace sub`: publishing, receiving, reconnecting
// and formatting messages. The commands parse the flags and build the packets.
package pubsub
