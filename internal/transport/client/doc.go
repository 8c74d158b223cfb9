// Package client is a small blocking MQTT 3.1.1 and 5.0 client over TCP, TLS, WebSocket and Unix
// sockets. It is used by `millrace pub`, `millrace sub`, connectors and tests. It leaves all policy
// to the caller: it never reconnects, retries or drops messages on its own.
//
// A Client runs a reader goroutine and a keep-alive goroutine. Both exit when the connection ends,
// and Close and Disconnect wait for them. All methods are safe for concurrent use.
package client
