// Package mosquitto converts a mosquitto.conf into a configuration, and reports the options that
// have no equivalent. Files of passwords and of rules are not changed: a node takes them as they
// are.
package mosquitto
