// Package clients tests interoperability with third-party MQTT clients: the Mosquitto and Paho
// command-line clients, Paho for Python, MQTT.js over TCP and WebSocket, and Paho for Go in both
// protocol versions. Every client must receive each message of every other client exactly once. The
// tests also exercise durable queues with every feature that a client's API exposes.
//
// A client that is not installed is skipped with a message. If CI=true is set in the environment, a
// missing client fails the test instead.
package clients
