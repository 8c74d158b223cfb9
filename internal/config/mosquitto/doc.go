// Package mosquitto converts a mosquitto.conf to a Millrace configuration. Every option is
// translated, reported with its file and line, or refused. An option that affects authentication,
// authorization or encryption is never ignored, and an unknown option is refused. Password and ACL
// files are not converted, because a node reads them directly.
package mosquitto
